# The manifest with mutual TLS for clients and peers. Only for a new cluster: an existing one has http:// peer URLs.
# Create the Secret trioetcd-tls as docs/CONTAINERS.md shows, and run `kubectl apply --kustomize contrib/kubernetes-tls`.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../kubernetes]
components: [../kubernetes/components/tls]
