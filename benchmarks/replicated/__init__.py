"""Compares the replicated, fair locks: ticketing, etcd, ZooKeeper and Hazelcast."""
