apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [kvraft.yaml, backup.yaml]
images:
  # No image is published: build packaging/docker/Dockerfile, push it, and put its name here.
  - name: kvraft.invalid/kvraft
    newName: kvraft.invalid/kvraft
    # Use a new tag for each build: rollout.sh replaces only pods whose template has changed.
    newTag: build-1
