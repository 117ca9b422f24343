"""What the parts say to each other, without I/O: the clients' frames and handshake, and the admin API's `reports`.

The client library imports the modules of this folder, so only `reports` may use more than the standard library.
"""
