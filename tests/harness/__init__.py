"""Starts agents and waits for them, for every suite and benchmark that is written in Python.

wait     polls for a condition, and defines the error that ends a run
tools    finds Remora's binary, and installs other programs
server   one process with an HTTP API
fleet    clusters of Remora, etcd and Consul on loopback
client   a persistent connection to a server
usage    the CPU time and memory of processes
"""
