package pake

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/format/password"
)

// defaultHandshakeTimeout leaves time for several retransmissions on a bad path.
const defaultHandshakeTimeout = 10 * time.Second

// Config configures one end of a [Conn]. Both ends can use the same Config.
//
// Packages fmt, log/slog and encoding/json omit the passwords. Package fmt cannot do so if the Config
// is in an unexported field of the value that it prints.
type Config struct {
	// Password authenticates the two ends to each other, and is compared byte for byte. It is required.
	Password string `json:"-"`

	// Passwords lists further passwords that a server accepts. Together with Password there may be up
	// to [MaxPasswords]. A client uses only Password. To replace a password without an outage, add the
	// new password to the servers, then switch the clients to it, and then remove the old password.
	// [Listener.SetPasswords] does so in a running server.
	Passwords []string `json:"-"`

	// AllowWeakPassword permits passwords that look like placeholders, such as "${PASSWORD}". They are
	// refused by default, because they usually mean that a template was not filled in.
	AllowWeakPassword bool

	// Context optionally names the application's protocol, so that an attacker cannot redirect a client
	// to another service that has the same password. It is not sent. If the two ends have different
	// contexts, the handshake fails with [ErrPassword].
	Context string

	// HandshakeTimeout limits the duration of the handshake, so that a silent peer cannot hold the
	// connection open. Zero means 10 seconds, and a negative value means no limit.
	//
	// After this timeout, errors.Is(err, context.DeadlineExceeded) is true. The failure is permanent, so
	// the error is not a [net.Error], and a loop that retries after timeouts ends.
	HandshakeTimeout time.Duration
}

// Format prints the configuration without its passwords, for every verb.
func (c Config) Format(f fmt.State, _ rune) {
	_, _ = fmt.Fprintf(f, "pake.Config{Password:(hidden) Context:%q HandshakeTimeout:%v}", c.Context, c.HandshakeTimeout)
}

func (c Config) validate() error {
	if c.Password == "" {
		return errors.New("Config.Password is empty")
	}
	if slices.Contains(c.Passwords, "") {
		return errors.New("Config.Passwords contains an empty password")
	}
	if n := 1 + len(c.Passwords); n > MaxPasswords {
		return fmt.Errorf("Config has %d passwords, want at most %d", n, MaxPasswords)
	}

	isPlaceholder := password.IsPlaceholder(c.Password) || slices.ContainsFunc(c.Passwords, password.IsPlaceholder)
	if isPlaceholder && !c.AllowWeakPassword {
		return errors.New("a password looks like a placeholder; use a random password, or set Config.AllowWeakPassword")
	}
	return nil
}

// accepted returns the passwords that a server accepts.
func (c Config) accepted() [][]byte {
	list := [][]byte{[]byte(c.Password)}
	for _, p := range c.Passwords {
		list = append(list, []byte(p))
	}
	return list
}
