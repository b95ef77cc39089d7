# The volume of the backups. Not part of the kustomization, so that `kubectl delete -k` keeps it.

apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: kvraft-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 8Gi} # KEEP + 1 times the quotas of v2 and v3, and as much in reserve
