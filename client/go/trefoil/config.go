// The settings of a client.

package trefoil

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"

	"trefoil.example/trefoil.git/client/go/internal/routing"
	"trefoil.example/trefoil.git/client/go/internal/transport"
)

const (
	defaultTimeout        = 15 * time.Second
	defaultAttemptTimeout = 3 * time.Second
)

// Config holds the settings for [Connect]. Only Endpoints is required.
type Config struct {
	// Endpoints are the gRPC addresses of some nodes, as "host:port". While the client can reach no address that
	// the nodes of its region advertise, as behind a forwarded port, requests go through the endpoints.
	Endpoints []string
	// Keyspace qualifies the names that have none.
	Keyspace string
	// Region is the only region whose nodes get requests. The default is that of the first endpoint.
	Region string
	// Zone is the zone whose replicas are preferred.
	Zone string
	// Consistency is the default level; zero means LocalQuorum.
	Consistency Consistency

	// Timeout limits Connect, and each request or page with all its attempts, unless the context ends earlier. The
	// default is 15 s.
	Timeout time.Duration
	// AttemptTimeout is how long an idempotent request waits for one node. The default is 3 s or a fifth of the
	// request's timeout, whichever is longer.
	AttemptTimeout time.Duration

	// TLSDir holds ca.crt, and optionally server-name, tls.crt and tls.key. It is read again for each new connection.
	TLSDir string
	// TLS is the alternative to TLSDir.
	TLS *tls.Config
	// User and Password log in as a role.
	User     string
	Password string
	// AllowPlaintextPassword sends the password without TLS even to other hosts.
	AllowPlaintextPassword bool

	// OnWarning receives each warning of the server, in the goroutine and with the context of its request. It also
	// receives the failures that a change stream retries.
	OnWarning func(ctx context.Context, warning string)
	// TracerProvider replaces OpenTelemetry's global provider.
	TracerProvider trace.TracerProvider
	// DialOptions are added to every connection. Interceptors see the messages of Data.Pipe as bytes.
	DialOptions []grpc.DialOption
}

// Format prints the main settings, and never a password or a key.
func (c Config) Format(out fmt.State, _ rune) {
	fmt.Fprintf(out, "{Endpoints:%v Keyspace:%s Region:%s Zone:%s User:%s TLS:%t}",
		c.Endpoints, c.Keyspace, c.Region, c.Zone, c.User, c.TLS != nil || c.TLSDir != "")
}

func (c Config) validate() error {
	for index, endpoint := range c.Endpoints {
		host, port, _ := net.SplitHostPort(endpoint)
		// The error omits the text, which could be a URL with a password.
		if _, err := strconv.ParseUint(port, 10, 16); err != nil || host == "" || strings.ContainsAny(host, "/@, ") {
			return fmt.Errorf("Config.Endpoints[%d] must be one host:port, such as 127.0.0.1:9440", index)
		}
	}

	switch {
	case len(c.Endpoints) == 0:
		return errors.New("Config.Endpoints is empty; name at least one node as host:port")
	case c.Timeout < 0 || c.AttemptTimeout < 0:
		return errors.New("Config.Timeout and Config.AttemptTimeout must not be negative")
	case c.TLS != nil && c.TLSDir != "":
		return errors.New("Config has both TLS and TLSDir; set one")
	case c.User == "" && c.Password != "", strings.Contains(c.User, ":"):
		return errors.New("a password needs Config.User, a role name without a colon")
	case slices.Contains(c.DialOptions, nil):
		return errors.New("Config.DialOptions must not contain nil")
	}
	return nil
}

func (c Config) settings() (routing.Settings, error) {
	if err := c.validate(); err != nil {
		return routing.Settings{}, err
	}

	dialer := &transport.Dialer{
		TLSDir:                 c.TLSDir,
		AllowPlaintextPassword: c.AllowPlaintextPassword,
		Options:                slices.Clone(c.DialOptions),
	}
	dialer.TLS.Store(c.TLS.Clone())
	if c.User != "" {
		dialer.Authorization = "Basic " + base64.StdEncoding.EncodeToString([]byte(c.User+":"+c.Password))
	}

	settings := routing.Settings{Dialer: dialer, Endpoints: slices.Clone(c.Endpoints), Region: c.Region, Zone: c.Zone}
	return settings, dialer.LoadTLSDir()
}
