// Package trefoil runs CQL statements on a Trefoil cluster over gRPC.
//
// A [Client] discovers the nodes, prepares statements, sends each request to a replica of its key, fetches pages, and
// retries whatever is safe to retry. The manual, docs/go.md, lists the Go types for each CQL type.
package trefoil

import (
	"cmp"
	"context"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/trace"

	"trefoil.example/trefoil.git/client/go/internal/routing"
)

// Client is a connection to a cluster. It is safe for concurrent use; create one per process with [Connect].
type Client struct {
	cluster        *routing.Cluster
	keyspace       string
	defaults       options
	attemptTimeout time.Duration
	onWarning      func(context.Context, string)
	tracer         trace.Tracer
	statements     statementCache
	timestamps     *timestamps
	budget         retryBudget
}

// Connect discovers the cluster and logs in. The context only limits connecting.
func Connect(ctx context.Context, config Config) (*Client, error) {
	settings, err := config.settings()
	if err != nil {
		return nil, publicError(invalid(err), nil)
	}

	defaults := options{consistency: cmp.Or(config.Consistency, LocalQuorum)}
	defaults.timeout = cmp.Or(config.Timeout, defaultTimeout)

	cluster, failure := routing.Connect(ctx, time.Now().Add(defaults.timeout), settings)
	if failure != nil {
		return nil, publicError(failure, ctx.Err())
	}

	provider := config.TracerProvider
	if provider == nil {
		provider = otel.GetTracerProvider()
	}
	return &Client{
		cluster:        cluster,
		keyspace:       config.Keyspace,
		defaults:       defaults,
		attemptTimeout: config.AttemptTimeout,
		onWarning:      config.OnWarning,
		tracer:         provider.Tracer(instrumentationName),
		timestamps:     newTimestamps(),
	}, nil
}

func (c *Client) now() int64 { return clusterTime(time.Now(), c.cluster.CatchUpEnd()) }

// Close closes all connections. Running and later requests fail with [ErrClosed].
func (c *Client) Close() { c.cluster.Close() }

// Exec runs a statement and discards its rows. The arguments are the values of its markers, either in order or as one
// [Named], and any number of [Option] values.
func (c *Client) Exec(ctx context.Context, cql string, args ...any) (Result, error) {
	return c.newRequest(ctx, cql, args).start().finish()
}

// Query is like [Client.Exec], but returns the rows. It fetches the first page; the context also covers the later
// ones. The rows are never nil, and [Rows.Err] repeats the error.
func (c *Client) Query(ctx context.Context, cql string, args ...any) (*Rows, error) {
	rows := c.newRequest(ctx, cql, args).start()
	return rows, rows.err
}

// QueryRow is like [Client.Query] for the first row. [Row.Scan] returns any error.
func (c *Client) QueryRow(ctx context.Context, cql string, args ...any) Row {
	return Row{c.newRequest(ctx, cql, args).start()}
}

// Token returns the token of the partition that a statement addresses, without running it. There is none unless markers
// give the whole partition key, or if that contains a set or a map.
func (c *Client) Token(ctx context.Context, cql string, args ...any) (token int64, found bool, err error) {
	r := c.newRequest(ctx, cql, args)
	r.setDeadline()
	if failure := r.bind(); failure != nil {
		return 0, false, publicError(failure, r.interruption())
	}

	target := r.statements[0].target
	return target.Token, target.Keyspace != "", nil
}
