# A continuous backup to a volume of its own. For a bucket, use ../backup-s3 instead.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [backup.yaml]
