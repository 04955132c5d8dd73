"""Internode messaging. The rest of the node uses it through ``peers.py`` and ``endpoint.py``.

A *link* is one authenticated connection to another node. Each pair of nodes has one per *lane*: DATA for
requests, and BULK for repair and rebalancing. A *call* is a request with its own reply and timeout.

messages.py           every kind of message, and the payloads of control messages
peers.py              calls, batched messages and link events
endpoint.py           typed calls
standing.py           state that every connected node must know
mailbox.py            batching of outgoing and incoming messages, with gathering.py
links.py              dialling, duplicate links and timeouts, with dial.py
link.py               one connection, with handshake.py and compression.py
failure_detection.py  suspicion of unresponsive nodes, with silence.py
time_limits.py        extra time for slow links
hedge.py              the delays of hedged reads
streams.py            links over real sockets, with connection.py, transports.py and tcp.py
"""
