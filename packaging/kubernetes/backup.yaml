# A daily backup of the cluster in kvraft.yaml, to the claim in backup-claim.yaml. The newest KEEP
# files are retained.

apiVersion: batch/v1
kind: CronJob
metadata:
  name: kvraft-backup
spec:
  schedule: "17 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: 1800
      template:
        metadata:
          labels: {app.kubernetes.io/name: kvraft-backup}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 2379
            runAsGroup: 2379
            fsGroup: 2379
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: kvraft.invalid/kvraft # set in kustomization.yaml
              env:
                - {name: ETCDCTL_ENDPOINTS, value: "http://kvraft:2379"}
                - {name: KEEP, value: "14"}
              # A failed backup ends the script, so it deletes nothing.
              command:
                - sh
                - -ec
                - |
                  cd /var/backups
                  kvraft backup --out "kvraft-`date -u +%Y%m%dT%H%M%SZ`.backup"
                  ls kvraft-*.backup | head -n "-$KEEP" | xargs -r rm -v
              resources:
                requests: {cpu: 100m, memory: 256Mi}
                limits: {memory: 1Gi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /var/backups}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: kvraft-backups}
