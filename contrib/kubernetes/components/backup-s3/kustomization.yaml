# A continuous backup to a bucket, in place of ../backup. The Secret trioetcd-backup-s3 has the variables: DESTINATION,
# such as s3://backups/production, and the AWS_* variables of docs/BACKUP.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
components: [../backup]
patches:
  - patch: |-
      $patch: delete
      apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: trioetcd-backup}
  - patch: |-
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: trioetcd-backup}
      spec:
        template:
          spec:
            containers:
              - name: backup
                env:
                  - name: DESTINATION
                    value: null
                    valueFrom: {secretKeyRef: {name: trioetcd-backup-s3, key: DESTINATION}}
                volumeMounts:
                  - {mountPath: /backup, $patch: delete}
            volumes:
              - {name: backup, $patch: delete}
  - target: {kind: Deployment, name: trioetcd-backup}
    patch: |-
      - {op: add, path: /spec/template/spec/containers/0/envFrom/-, value: {secretRef: {name: trioetcd-backup-s3}}}
