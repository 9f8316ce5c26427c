"""The CPU time of this client's calls and of its queue, compared with other Python libraries."""
