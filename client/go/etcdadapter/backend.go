package etcdadapter

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"slices"
	"strings"
	"time"

	"corestone.example/corestone"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"
)

// A backend is the corestone client behind an etcd client, and ends when that is closed.
type backend struct {
	etcd   *clientv3.Client
	ctx    context.Context
	config corestone.Config
	// One of client and err is set once ready is closed.
	ready  chan struct{}
	client *corestone.Client
	err    error
}

func newBackend(etcd *clientv3.Client, config clientv3.Config) *backend {
	ctx, cancel := context.WithCancel(context.Background())
	b := &backend{etcd: etcd, ctx: ctx, config: corestone.Config{TLS: tlsOf(config)}, ready: make(chan struct{})}
	// etcd's client ignores a name without a password, and logs in from its own fields.
	if etcd.Password != "" {
		b.config.Credentials = func() (string, string) { return etcd.Username, etcd.Password }
	}
	context.AfterFunc(etcd.Ctx(), func() {
		defer cancel()
		conn := etcd.ActiveConnection()
		for state := conn.GetState(); state != connectivity.Shutdown; state = conn.GetState() {
			conn.WaitForStateChange(ctx, state)
		}
	})
	go b.run()
	return b
}

// isClosed distinguishes Close from the end of Config.Context, after which etcd's client still works.
func (b *backend) isClosed() bool {
	return b.etcd.Ctx().Err() != nil && b.etcd.ActiveConnection().GetState() == connectivity.Shutdown
}

// tlsOf follows etcd's client, in which the first endpoint decides for all, including later ones.
func tlsOf(config clientv3.Config) *tls.Config {
	switch first := strings.ToLower(strings.TrimSpace(strings.Join(config.Endpoints, " "))); {
	case strings.HasPrefix(strings.ToLower(config.Endpoints[0]), "http://"):
		return nil
	case strings.HasPrefix(first, "https://"), strings.HasPrefix(first, "unixs:"):
		return cmp.Or(config.TLS.Clone(), &tls.Config{})
	}
	return config.TLS.Clone()
}

// endpoints returns those of etcd's client, without a scheme that would turn TLS off.
func (b *backend) endpoints() []string {
	return each(b.etcd.Endpoints(), func(endpoint string) string {
		if scheme, rest, ok := strings.Cut(strings.TrimSpace(endpoint), "://"); ok && strings.EqualFold(scheme, "http") && b.config.TLS != nil {
			return "https://" + rest
		}
		return endpoint
	})
}

func (b *backend) run() {
	b.client, b.err = b.connect()
	if close(b.ready); b.err != nil {
		return
	}
	defer b.client.Close()
	// etcd's client has no hook for SetEndpoints, Sync and AutoSyncInterval.
	for sleep(b.ctx, time.Second) {
		if endpoints := b.endpoints(); !slices.Equal(endpoints, b.config.Endpoints) {
			b.config.Endpoints = endpoints
			if err := b.client.SetEndpoints(endpoints...); err != nil {
				b.etcd.GetLogger().Warn("keeping the earlier endpoints", zap.Error(err))
			}
		}
	}
}

func (b *backend) connect() (*corestone.Client, error) {
	for pause := time.Duration(0); sleep(b.ctx, pause); pause = min(2*pause+50*time.Millisecond, 2*time.Second) {
		b.config.Endpoints = b.endpoints()
		client, err := corestone.Connect(b.ctx, b.config)
		if err == nil && client.Shards() > 1 {
			client.Close()
			return nil, status.Error(codes.FailedPrecondition,
				"etcdadapter: the keyspace has several shards, each with its own revisions; use corestone.Connect")
		}
		// A missing keyspace may still be created.
		if refusal, ok := errors.AsType[*corestone.Error](err); err == nil || ok && codes.Code(refusal.Code) != codes.NotFound {
			return client, toStatus(b.ctx, err)
		}
		if b.ctx.Err() == nil {
			b.etcd.GetLogger().Warn("cannot connect with corestone's binary protocol; retrying", zap.Error(err))
		}
	}
	return nil, b.ctx.Err()
}
