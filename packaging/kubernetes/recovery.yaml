# A shell on the volume of a stopped member, or on that of the backups. Not part of the
# kustomization: see "Recovery" in docs/operations/kubernetes.md.

apiVersion: v1
kind: Pod
metadata:
  name: kvraft-recovery
  labels: {app.kubernetes.io/name: kvraft-recovery} # for network-policy.yaml
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1 # sleep ignores SIGTERM as process 1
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
    - name: recovery
      image: kvraft.invalid/kvraft # your image
      command: [sleep, infinity]
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /var/lib/kvraft}
  # Only one claim, because two volumes may be on different nodes or in different zones.
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-kvraft-0} # or another member's, or kvraft-backups
