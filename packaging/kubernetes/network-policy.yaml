# Restricts the pods that can connect to the members. Not part of the kustomization, so that an
# update disconnects no existing client. See docs/operations/kubernetes.md.

apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kvraft
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: kvraft}
  policyTypes: [Ingress]
  ingress:
    # The peer port serves all keys, even with auth. A recovery checks there for running members.
    - ports: [{port: 2380}]
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: kvraft}
        - podSelector:
            matchLabels: {app.kubernetes.io/name: kvraft-recovery}
    # Clients and Prometheus, in this namespace or in a labeled one.
    - ports: [{port: 2379}, {port: 2381}]
      from:
        - podSelector: {}
        - namespaceSelector:
            matchLabels: {kvraft-client: "true"}
