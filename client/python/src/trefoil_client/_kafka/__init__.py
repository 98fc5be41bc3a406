"""The program `trefoil-kafka`, which keeps a compacted topic equal to a table; docs/kafka.md is its manual.

`source` reads the change stream, and `mirror` applies it to the `state` file, which queues the messages of `formats` in
an outbox. At each cursor, `export` commits the file, and has the `producer` deliver the outbox. `verify` reads
the messages back, and `claim` keeps other clusters away from the topic.
"""
