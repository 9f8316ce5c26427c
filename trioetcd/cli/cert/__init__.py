"""`trioetcd cert`: a small certificate authority for a cluster and its clients."""
