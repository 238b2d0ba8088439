package ruleset

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// Larger rulesets fail the proof without being decoded. Programs such as kube-proxy change them all
// the time, and decoding 20,000 rules after each change took 0.4 s of CPU time and 300 MB.
const maxChains, maxRules = 1000, 4000

var errTooMany = errors.New("too many to check")

// AccessTables starts the names of the tables with the access rules of workloads. Those rules affect only ports that
// have tc filters of their own, and the shortcut does not serve such ports. The tunnel guard's table in the bridge
// family has this prefix too. It affects only decrypted packets, which no workload can send.
const AccessTables = "overweave-access-"

// DNSTables starts the names of the tables that hold port 53 for a DNS server. Those rules affect only the packets
// of the server's sockets, and translate no address into another.
const DNSTables = "overweave-hold-"

// Read returns the nftables rules of the calling thread's network namespace, except for [AccessTables] and
// [DNSTables]. The result may be inconsistent if the rules change meanwhile, so the caller must watch
// for changes.
func Read() (*Ruleset, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	var dumps [2][]netlink.Message
	for i, d := range []struct {
		kind  netlink.HeaderType
		name  string
		limit int
	}{{unix.NFT_MSG_GETCHAIN, "chains", maxChains}, {unix.NFT_MSG_GETRULE, "rules", maxRules}} {
		err := dump(conn, d.kind, unix.NFPROTO_UNSPEC, nil, func(data []byte) bool {
			// Chains and rules have the name of their table in the same attribute.
			table := attributes{data[headerLen:]}.string(unix.NFTA_CHAIN_TABLE)
			if !strings.HasPrefix(table, AccessTables) && !strings.HasPrefix(table, DNSTables) {
				dumps[i] = append(dumps[i], netlink.Message{Data: slices.Clone(data)})
			}
			return len(dumps[i]) <= d.limit
		})
		if errors.Is(err, errTooMany) {
			return &Ruleset{unread: fmt.Errorf("more than %d nftables %s are %w", d.limit, d.name, err)}, nil
		} else if err != nil {
			return nil, err
		}
	}
	r, err := parse(dumps[0], dumps[1])
	if err != nil {
		return nil, err
	}
	r.sets = readSets(conn)
	return r, nil
}

func request(conn *netlink.Conn, kind netlink.HeaderType, flags netlink.HeaderFlags, family byte, attrs ...[]byte) ([]netlink.Message, error) {
	return nlmsg.Request(conn, unix.NFNL_SUBSYS_NFTABLES<<8|kind, flags, []byte{family, 0, 0, 0}, slices.Concat(attrs...))
}

func text(kind uint16, s string) []byte { return nlmsg.Attr(kind, []byte(s), []byte{0}) }

// dump lends each message of a dump to yield. The messages are at least headerLen long. Unlike request, dump
// does not collect the messages first, so it can stop early: it returns errTooMany if yield returns false.
// After an error, the connection may have unread messages and must not be used again.
func dump(conn *netlink.Conn, kind netlink.HeaderType, family byte, attrs []byte, yield func(data []byte) bool) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	header := netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | kind, Flags: netlink.Request | netlink.Dump}
	if _, err := conn.Send(netlink.Message{Header: header, Data: append([]byte{family, 0, 0, 0}, attrs...)}); err != nil {
		return err
	}
	buffer := make([]byte, 32<<10) // the kernel's limit for a part of a dump
	for {
		// The kernel queues the next part during each system call, so the read never has to wait.
		var n int
		var readErr error
		err := raw.Control(func(fd uintptr) { n, readErr = unix.Read(int(fd), buffer) })
		if err = errors.Join(err, readErr); err != nil {
			return err
		}
		messages, err := syscall.ParseNetlinkMessage(buffer[:n])
		if err != nil {
			return err
		}
		for _, m := range messages {
			switch {
			case m.Header.Type == unix.NLMSG_DONE, m.Header.Type == unix.NLMSG_ERROR:
				if code := nlmsg.Value(m.Data).Int(); code < 0 {
					return unix.Errno(-code)
				}
				return nil
			case len(m.Data) < headerLen:
				return errMalformed
			case !yield(m.Data):
				return errTooMany
			}
		}
	}
}
