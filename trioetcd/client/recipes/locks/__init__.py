"""Locks, semaphores and elections.

They share one mechanism, in `key_queue.py`: each contender writes a leased key, the oldest key wins, and the others
wait for their predecessor's deletion. Read that first.
"""
