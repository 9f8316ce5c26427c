# A new or restored cluster requires a login from its first request. Root's password is the key `password` of the Secret
# trioetcd-root. This never changes a running cluster: there, use `members.sh ctl` to add root and enable authentication.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
configMapGenerator:
  - name: trioetcd-backup-login  # read by ../backup
    literals: [ETCDCTL_USER=root]
patches:
  - patch: |-
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: trioetcd}
      spec:
        template:
          spec:
            containers:
              - name: trioetcd
                env:
                  - {name: ETCD_INITIAL_ROOT_PASSWORD_FILE, value: /etc/trioetcd-root/password}
                volumeMounts:
                  - {name: root, mountPath: /etc/trioetcd-root, readOnly: true}
            volumes:
              - name: root
                secret:
                  secretName: trioetcd-root
                  items: [{key: password, path: password}]
                  defaultMode: 288  # 0440
