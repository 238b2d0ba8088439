package hostdns

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/godbus/dbus/v5"
)

// A bus is a connection to the system bus.
type bus struct {
	conn  *dbus.Conn
	close func()
}

// signalFunc is called for every signal. Unlike the library's default handler, it queues nothing.
type signalFunc func()

func (f signalFunc) DeliverSignal(string, string, *dbus.Signal) { f() }

// dialBus connects to the system bus. The context applies only to dialBus itself. The connection calls
// changed when systemd-resolved starts, stops or changes its servers, and when the connection is lost.
func dialBus(ctx context.Context, changed func()) (*bus, error) {
	// The library's handshake has no timeout, but it fails when the context of the connection ends.
	lifetime, end := context.WithCancel(context.WithoutCancel(ctx))
	defer context.AfterFunc(ctx, end)()
	conn, err := dbus.ConnectSystemBus(dbus.WithContext(lifetime), dbus.WithSignalHandler(signalFunc(changed)))
	if err == nil {
		err = conn.AddMatchSignalContext(ctx,
			dbus.WithMatchSender("org.freedesktop.DBus"), dbus.WithMatchMember("NameOwnerChanged"), dbus.WithMatchArg(0, resolvedName))
	}
	if err == nil {
		err = conn.AddMatchSignalContext(ctx,
			dbus.WithMatchSender(resolvedName), dbus.WithMatchMember("PropertiesChanged"), dbus.WithMatchObjectPath(managerPath))
	}
	if err != nil {
		end()
		return nil, fmt.Errorf("connect to the system bus: %w", err)
	}
	context.AfterFunc(conn.Context(), changed)
	return &bus{conn: conn, close: func() { _ = conn.Close(); end() }}, nil
}

func (b *bus) connected() bool { return b.conn.Connected() }

var errOtherNamespace = errors.New("systemd-resolved does not run in the daemon's namespaces")

// findResolved returns the running systemd-resolved. The result addresses that process by its unique name,
// so our calls never start a service that the administrator has stopped.
func (b *bus) findResolved(ctx context.Context) (resolved, error) {
	var owner string
	var pid uint32
	broker := b.conn.BusObject()
	err := broker.CallWithContext(ctx, "org.freedesktop.DBus.GetNameOwner", 0, resolvedName).Store(&owner)
	if err == nil {
		err = broker.CallWithContext(ctx, "org.freedesktop.DBus.GetConnectionUnixProcessID", 0, owner).Store(&pid)
	}
	switch {
	case isBusError(err, "org.freedesktop.DBus.Error.NameHasNoOwner"):
		return resolved{}, errors.New("systemd-resolved is not running")
	case err != nil:
		return resolved{}, fmt.Errorf("find systemd-resolved on the system bus: %w", err)
	}
	return resolved{conn: b.conn, owner: owner}, checkNamespace(pid)
}

// checkNamespace returns an error unless the process is systemd-resolved in our network namespace. The bus
// is reachable from other namespaces too, but an interface index means another device there. We would
// overwrite the DNS settings of that device, which may be the machine's uplink.
func checkNamespace(pid uint32) error {
	dir := fmt.Sprint("/proc/", pid)
	comm, err := os.ReadFile(dir + "/comm")
	if err != nil || !strings.HasPrefix(string(comm), "systemd-resolve") { // the ID is from another PID namespace
		return errOtherNamespace
	}
	theirs, err := os.Readlink(dir + "/ns/net")
	if err != nil {
		return fmt.Errorf("%w, or the daemon lacks CAP_SYS_PTRACE: %w", errOtherNamespace, err)
	}
	if ours, _ := os.Readlink("/proc/thread-self/ns/net"); ours != theirs {
		return errOtherNamespace
	}
	return nil
}

func isBusError(err error, name string) bool {
	e, ok := errors.AsType[dbus.Error](err)
	return ok && e.Name == name
}
