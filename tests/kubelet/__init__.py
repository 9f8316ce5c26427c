"""The image and the manifests on a real kubelet. See `python -m tests kubelet --help`."""
