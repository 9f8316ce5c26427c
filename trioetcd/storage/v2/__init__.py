"""The store for etcd's v2 API: a tree of directories and files, separate from the v3 keyspace."""
