package corestone

import (
	"context"
	"errors"

	"corestone.example/corestone/internal/wire"
)

// A login is one attempt to authenticate in a shard, which all waiting calls share.
type login struct {
	done chan struct{}
	err  error
}

var loggedIn = new(login)

func (c *Config) hasCredentials() bool { return c.Username != "" || c.Credentials != nil }

func (c *Config) credentials() (user, password string, err error) {
	if user, password = c.Username, c.Password; c.Credentials != nil {
		user, password = c.Credentials()
	}
	if !wire.IsText(user) || !wire.IsText(password) {
		err = invalid("the user name and the password must be UTF-8 of at most 4096 bytes")
	}
	return user, password, err
}

// logIn authenticates when a shard is first used, because a client's first login there costs the member
// about 100 ms. Later ones, at any member, send its proof.
func (c *conn) logIn(ctx context.Context, shard int) (mayRepeat bool, err error) {
	if !c.client.config.hasCredentials() {
		return false, nil
	}
	l := c.logins[shard].Load()
	for l == nil {
		if l = (&login{done: make(chan struct{})}); c.logins[shard].CompareAndSwap(nil, l) {
			go c.complete(shard, l)
		} else {
			l = c.logins[shard].Load()
		}
	}
	if l == loggedIn {
		return false, nil
	}
	select {
	case <-l.done:
		return isTransient(l.err), l.err
	case <-ctx.Done():
		return false, ctx.Err()
	}
}

func (c *conn) complete(shard int, l *login) {
	defer close(l.done)
	if err := c.authenticate(shard); err == nil || errors.Is(err, errAuthNotEnabled) {
		c.logins[shard].Store(loggedIn)
	} else {
		l.err = err
		c.logins[shard].Store(nil)
	}
}

func (c *conn) authenticate(shard int) error {
	user, password, err := c.client.config.credentials()
	if err != nil {
		return err
	}
	if c.user.CompareAndSwap(nil, &user); c.userName() != user {
		c.retire()
		return errNotSent
	}
	if user == "" {
		return nil
	}
	k := newCall(wire.Authenticate, read, shard)
	k.request = wire.AppendText(wire.AppendText(k.request, user), password)
	earlier, _ := c.client.proofs.Load(shard)
	k.trailer, _ = earlier.(wire.Trailer)
	k.hasTrailer = true
	proof, err := ask(context.Background(), c, k, (*decoder).proof)
	if proof != (wire.Trailer{}) {
		c.client.proofs.Store(shard, proof)
	}
	return err
}

// userName returns the one user of all the connection's logins, or "".
func (c *conn) userName() string {
	if user := c.user.Load(); user != nil {
		return *user
	}
	return ""
}
