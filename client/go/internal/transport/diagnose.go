// Explains why the first call to an endpoint failed, so that a wrong port or certificate is reported at once.

package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"syscall"
	"time"

	"google.golang.org/grpc/codes"
)

const (
	// The HTTP/2 preface and an empty SETTINGS frame.
	preface      = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00"
	probeTimeout = 3 * time.Second
)

// Diagnose returns the lasting cause of a failure, or nil if the call is worth retrying. It may connect again, but
// sends no password.
func (d *Dialer) Diagnose(ctx context.Context, address string, failure *Failure) *Failure {
	switch {
	case failure.Code == codes.Unimplemented && strings.Contains(failure.Message, "404"):
		return wrongPort("an HTTP port")
	case failure.Code == codes.Unimplemented:
		return wrongPort("a peer port")
	case !failure.Transient():
		return failure
	}

	prefix, err := d.firstBytes(ctx, address)
	_, isUntrusted := errors.AsType[*tls.CertificateVerificationError](err)
	_, isPlaintext := errors.AsType[tls.RecordHeaderError](err)
	operation, _ := errors.AsType[*net.OpError](err)
	lookup, _ := errors.AsType[*net.DNSError](err)

	switch {
	case errors.Is(err, syscall.ECONNREFUSED), lookup != nil && lookup.IsNotFound:
		return Failf(codes.Unavailable, "%v; check the address and that the node runs", err)
	case isUntrusted:
		return Failf(codes.Unauthenticated, "%v; check the CA certificate and the server name", err)
	case isPlaintext:
		return Failf(codes.FailedPrecondition, "the port does not use TLS; check it, or connect without TLS")
	case operation != nil && operation.Op == "remote error":
		return Failf(codes.Unauthenticated, "%v; check the client certificate, and that this is a gRPC port", err)
	case string(prefix[:]) == "HTTP/":
		return wrongPort("an HTTP port")
	case prefix[0] == 0x85 && prefix[4] == 0:
		return wrongPort("a CQL port, for Cassandra drivers")
	case prefix[0] == 0x15 && prefix[1] == 0x03:
		return Failf(codes.FailedPrecondition, "the port requires TLS; set Config.TLSDir or Config.TLS")
	case err == nil && strings.Contains(failure.Message, "ALPN"):
		return wrongPort("an HTTP port, or a proxy whose TLS does not offer HTTP/2")
	}
	return nil
}

func wrongPort(kind string) *Failure {
	return Failf(codes.FailedPrecondition, "this is %s; use a node's gRPC port (9440 by default)", kind)
}

func (d *Dialer) firstBytes(ctx context.Context, address string) (prefix [5]byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	dial := new(net.Dialer).DialContext
	if config := d.TLS.Load().Clone(); config != nil {
		config.NextProtos = []string{"h2", "http/1.1"}
		dial = (&tls.Dialer{Config: config}).DialContext
	}
	conn, err := dial(ctx, "tcp", address)
	if err != nil {
		return prefix, err
	}
	context.AfterFunc(ctx, func() { conn.Close() })

	// If the write fails, the read returns the reason, such as a TLS alert.
	_, _ = io.WriteString(conn, preface)
	_, err = io.ReadFull(conn, prefix[:])
	return prefix, err
}
