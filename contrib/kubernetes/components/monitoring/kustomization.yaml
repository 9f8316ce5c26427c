# Makes a Prometheus of the Prometheus operator scrape the members and any backup, and gives it the alert rules.
# That Prometheus must select these objects: kube-prometheus-stack's needs the label `release` with its release's name.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [monitor.yaml, rules.yaml]
patches:
  # This Service also lists the unready members, and is not the one that a load balancer would expose.
  - target: {kind: Service, name: trioetcd-members}
    patch: |-
      - {op: add, path: /spec/ports/-, value: {name: metrics, port: 2381}}
