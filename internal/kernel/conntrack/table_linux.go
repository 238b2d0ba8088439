package conntrack

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/mdlayher/netlink"
	rtnetlink "github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

const (
	messageNew, messageGet, messageDelete = 0, 1, 2 // IPCTNL_MSG_CT_*

	pageSize = 32 << 10         // the largest page of a dump that the kernel sends
	timeout  = 10 * time.Second // for a page or a request
)

func request(kind netlink.HeaderType, flags netlink.HeaderFlags, data []byte) netlink.Message {
	return netlink.Message{Header: netlink.Header{Type: unix.NFNL_SUBSYS_CTNETLINK<<8 | kind, Flags: netlink.Request | flags}, Data: data}
}

// Dump passes the entries of both IP versions to f, one page at a time, so that a large table needs
// little memory. f must not retain the page. netNS is a file descriptor for the network namespace, or 0
// for the calling thread's namespace. The error wraps [errors.ErrUnsupported] if the kernel lacks
// nf_conntrack_netlink.
func Dump(netNS int, f func(page []Entry)) error {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, &netlink.Config{NetNS: netNS})
	if err == nil {
		defer conn.Close()
		err = read(conn, query{}.request(), reuse(make([]byte, pageSize)), func(page []Entry) error { f(page); return nil })
	}
	return dumpError(err)
}

func dumpError(err error) error {
	// The kernel lacks nf_conntrack_netlink, or has no netfilter sockets at all.
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EPROTONOSUPPORT) {
		err = errors.ErrUnsupported
	}
	if err != nil {
		return fmt.Errorf("read the conntrack table: %w", err)
	}
	return nil
}

// reuse returns a source of buffers for read that always returns the same buffer.
func reuse(buf []byte) func() []byte { return func() []byte { return buf } }

// read sends a query, and passes each page of the response to f. The library would collect all pages of a dump first,
// and would wait for the end of a dump after a single entry too. The entries refer to a buffer from nextBuffer.
func read(conn *netlink.Conn, query netlink.Message, nextBuffer func() []byte, f func(page []Entry) error) error {
	raw, err := conn.SyscallConn()
	if err == nil {
		err = conn.SetDeadline(time.Now().Add(timeout)) // the deadline of an earlier request may have passed
	}
	if err == nil {
		_, err = conn.Send(query)
	}
	var page []Entry
	for done := false; !done && err == nil; page = page[:0] {
		var n int
		buf := nextBuffer()
		read := func(fd uintptr) bool { n, err = unix.Read(int(fd), buf); return err != unix.EAGAIN }
		if failure := cmp.Or(conn.SetDeadline(time.Now().Add(timeout)), raw.Read(read)); failure != nil || err != nil {
			return cmp.Or(failure, err)
		}
		var messages []syscall.NetlinkMessage
		messages, err = syscall.ParseNetlinkMessage(buf[:n])
		for _, m := range messages {
			done = m.Header.Type == unix.NLMSG_DONE || m.Header.Type == unix.NLMSG_ERROR
			if !done {
				if e, ok := Parse(m.Data); ok {
					page = append(page, e)
				}
			} else if len(m.Data) >= 4 && binary.NativeEndian.Uint32(m.Data) != 0 {
				err = unix.Errno(-int32(binary.NativeEndian.Uint32(m.Data)))
			}
		}
		if err == nil {
			err = f(page)
		}
		done = done || query.Header.Flags&netlink.Dump == 0
	}
	return err
}

// execute sends requests that change entries. netNS is as in [Dump].
func execute(netNS int, requests []netlink.Message) error {
	if len(requests) == 0 {
		return nil
	}
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, &netlink.Config{NetNS: netNS})
	if err != nil {
		return fmt.Errorf("change the conntrack table: %w", err)
	}
	defer conn.Close()
	for _, m := range requests {
		_ = conn.SetDeadline(time.Now().Add(timeout)) // conn is open
		_, err := conn.Execute(m)
		// An entry to change may have expired, and an entry to create may exist.
		if err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("change the conntrack table: %w", err)
		}
	}
	return nil
}

func setMark(e *Entry, mark Mark) netlink.Message {
	return request(messageNew, netlink.Acknowledge, change(e.message, nlmsg.Attr(attrMark, binary.BigEndian.AppendUint32(nil, uint32(mark)))))
}

// loosened returns the payload that turns off the window check of a dumped entry.
func loosened(message []byte) []byte { return change(message, liberalTCP(nil)) }

// liberalTCP returns the attribute that turns off the window check. It includes further TCP attributes.
func liberalTCP(attrs []byte) []byte {
	const flagsOriginal, flagsReply, beLiberal = 4, 5, 0x08
	flagsAndMask := []byte{beLiberal, beLiberal}
	tcp := nlmsg.Attr(netlink.Nested|protoInfoTCP, attrs, nlmsg.Attr(flagsOriginal, flagsAndMask), nlmsg.Attr(flagsReply, flagsAndMask))
	return nlmsg.Attr(netlink.Nested|attrProtoInfo, tcp)
}

// change returns the payload that sets an attribute of a dumped entry.
func change(message, attr []byte) []byte {
	attrs := nlmsg.After(headerLen, message)
	payload := slices.Concat(message[:headerLen], nlmsg.Attr(netlink.Nested|attrOriginal, attrs.Get(attrOriginal)), attr)
	if zone := attrs.Get(attrZone); zone != nil {
		payload = append(payload, nlmsg.Attr(attrZone, zone)...)
	}
	return payload
}

// HostAddrs returns the addresses of the host, which distinguish its own connections from forwarded
// connections. netNS is as in [Dump].
func HostAddrs(netNS int) (map[netip.Addr]bool, error) {
	handle, err := rtnetlink.NewHandleAt(netns.NsHandle(cmp.Or(netNS, int(netns.None()))), unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	defer handle.Close()
	list, err := handle.AddrList(nil, unix.AF_UNSPEC)
	if err != nil && !errors.Is(err, rtnetlink.ErrDumpInterrupted) { // callers treat a missing address conservatively
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	own := map[netip.Addr]bool{}
	for _, a := range list {
		addr, _ := netip.AddrFromSlice(a.IP)
		own[addr.Unmap()] = true
	}
	return own, nil
}
