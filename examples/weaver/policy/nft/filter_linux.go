package nft

import (
	"errors"
	"fmt"
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/policy"
)

const (
	// timeout limits a transaction.
	timeout = 10 * time.Second
	// bufferSize is enough for the messages of a transaction, and for their acknowledgements.
	bufferSize = 64 << 20
)

// open opens a connection for one transaction.
func (c Config) open() (*nftables.Conn, error) {
	options := func(conn *netlink.Conn) error {
		return errors.Join(conn.SetDeadline(time.Now().Add(timeout)), conn.SetReadBuffer(bufferSize), conn.SetWriteBuffer(bufferSize))
	}
	conn, err := nftables.New(nftables.AsLasting(), nftables.WithSockOptions(options), nftables.WithNetNSFd(c.NetNS))
	if errors.Is(err, unix.EPROTONOSUPPORT) {
		return nil, fmt.Errorf("this kernel has no nftables: %w (%w)", errors.ErrUnsupported, err)
	}
	return conn, err
}

// commit runs a transaction.
func (c Config) commit(fill func(*nftables.Conn) error) error {
	conn, err := c.open()
	if err == nil {
		if err = fill(conn); err == nil {
			err = conn.Flush()
		}
		err = errors.Join(err, conn.CloseLasting())
	}
	if err != nil {
		return fmt.Errorf("nftables table %s: %w%s", c.Table, err, advice(err))
	}
	return nil
}

// advice explains the errors of kernels that do not know sets of ranges with several fields, or no tables for bridges.
func advice(err error) string {
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EOPNOTSUPP) {
		return "; network policies need nftables of Linux 5.6 or later, also for bridges (CONFIG_NF_TABLES_BRIDGE)"
	}
	return ""
}

// Filter enforces the rules of a host. It is not safe for concurrent use.
type Filter struct {
	cfg   Config
	table *nftables.Table
	size  size

	unlogged uint64    // packets above the log's rate, in this table and the tables that it replaced
	counters [2]uint64 // the latest readings of this table's counters, by direction
}

// NewFilter returns a Filter. It does not touch the kernel.
func NewFilter(c Config) *Filter {
	c = c.withDefaults()
	return &Filter{cfg: c, table: &nftables.Table{Name: c.Table, Family: nftables.TableFamilyINet}}
}

// Apply applies an update in one transaction. After an error the rules are as before, and the next update must be a reset.
func (f *Filter) Apply(u policy.Update) error {
	if u.Empty() {
		return nil
	}
	err := f.cfg.commit(func(conn *nftables.Conn) error {
		b := &batch{conn: conn, table: f.table, group: f.cfg.LogGroup}
		if u.Reset {
			replaceTable(conn, f.table)
			b.base()
		}
		b.remove(u)
		b.add(u)
		return b.err
	})
	if err == nil {
		f.size.apply(u)
		if u.Reset {
			clear(f.counters[:])
		}
	}
	return err
}

// replaceTable adds an empty table, in the place of an existing one.
func replaceTable(conn *nftables.Conn, t *nftables.Table) {
	conn.AddTable(t) // since a missing table cannot be deleted
	conn.DelTable(t)
	conn.AddTable(t)
}

// Remove removes all rules, so that no policy is enforced. It succeeds if there are no rules.
func (f *Filter) Remove() error {
	return f.cfg.commit(func(conn *nftables.Conn) error {
		conn.AddTable(f.table)
		conn.DelTable(f.table)
		return nil
	})
}
