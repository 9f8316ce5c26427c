"""The messages, RPCs, errors and codecs of etcd's API. This package imports no other part of trioetcd."""
