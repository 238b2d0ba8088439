package server

import (
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// loginEvery is the pause between two attempts to log in to a machine that is booting.
const loginEvery = 2 * time.Second

// A Machine is a virtual machine with the system of [toolbox.Server]. Its disk lasts until it is switched off.
// It is not safe for concurrent use.
type Machine struct {
	Name string     // the host name, which the router resolves
	Addr netip.Addr // the address that the router leases to it

	lan     *LAN
	mac     string
	console string // the file with the output of the serial console

	key    ssh.Signer
	client *ssh.Client // nil unless logged in
}

// PowerOn starts the machine, and does not wait for it to boot. The machine runs until ctx ends.
func (m *Machine) PowerOn(ctx context.Context) error {
	qemu, err := toolbox.FindProgram("qemu-system-x86_64")
	if err != nil {
		return err
	}
	image, err := toolbox.Server().Path()
	if err != nil {
		return err
	}
	if m.key, err = newKey(); err != nil {
		return err
	}

	err = m.lan.configure(ctx, fmt.Sprintf("ip tuntap add %s mode tap; ip link set %[1]s up master %s", m.Name, lanBridge))
	if err != nil {
		return err
	}

	console, err := os.Create(m.console)
	if err != nil {
		return err
	}
	defer console.Close()

	cmd := m.lan.Router.Command(ctx, qemu, m.options(image)...)
	cmd.Stdout, cmd.Stderr = console, console
	cmd.Env = append(os.Environ(), "TMPDIR="+m.lan.dir) // for the changes to the disk
	return cmd.Start()
}

func newKey() (ssh.Signer, error) {
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	return ssh.NewSignerFromKey(key)
}

func (m *Machine) options(image string) []string {
	authorized := base64.StdEncoding.EncodeToString(ssh.MarshalAuthorizedKey(m.key.PublicKey()))
	kernelArgs := []string{
		"root=/dev/vda", "rw", "mitigations=off", "systemd.hostname=" + m.Name,
		"systemd.set_credential_binary=ssh.authorized_keys.root:" + authorized,
	}

	return append(lab.EmulatorOptions(kernelArgs...),
		"-m", "2G",
		"-kernel", filepath.Join(image, "kernel"), "-initrd", filepath.Join(image, "initramfs"),
		"-drive", "file="+filepath.Join(image, "disk")+",format=raw,if=virtio,snapshot=on",
		"-netdev", "tap,id=uplink,script=no,downscript=no,ifname="+m.Name,
		"-device", "virtio-net-pci,netdev=uplink,mac="+m.mac,
		"-serial", "stdio",
	)
}

// Console returns what qemu and the machine's console have printed.
func (m *Machine) Console() string {
	text, _ := os.ReadFile(m.console) // a machine that has not started has printed nothing
	return string(text)
}

// Login waits until root can log in. All commands then use this one connection.
func (m *Machine) Login(ctx context.Context) error {
	for {
		err := m.dial(ctx)
		if err == nil {
			return nil
		}
		if backoff.Sleep(ctx, loginEvery) != nil {
			return fmt.Errorf("log in to %s: %w", m.Name, errors.Join(ctx.Err(), err))
		}
	}
}

func (m *Machine) dial(ctx context.Context) error {
	addr := netip.AddrPortFrom(m.Addr, 22).String()
	conn, err := m.lan.Router.DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()

	config := &ssh.ClientConfig{
		User:            "root",
		Auth:            []ssh.AuthMethod{ssh.PublicKeys(m.key)},
		HostKeyCallback: ssh.InsecureIgnoreHostKey(), // only our machines are in the LAN
	}
	session, channels, requests, err := ssh.NewClientConn(conn, addr, config)
	if err != nil {
		return err
	}

	m.client = ssh.NewClient(session, channels, requests)
	return nil
}

// Run runs a shell script as root, and returns its output without surrounding spaces. The script ends at the
// first command that fails. Its input may be nil.
func (m *Machine) Run(ctx context.Context, script string, input io.Reader) (string, error) {
	client := m.client
	if client == nil {
		return "", fmt.Errorf("not logged in to %s", m.Name)
	}

	// A machine that does not respond would never confirm the end of a session.
	stop := context.AfterFunc(ctx, func() { _ = client.Close() })
	defer stop()

	session, err := client.NewSession()
	if err != nil {
		return "", errors.Join(ctx.Err(), err)
	}
	defer session.Close()

	session.Stdin = input
	out, err := session.Output("exec 2>&1; set -e\n" + script)
	return strings.TrimSpace(string(out)), errors.Join(ctx.Err(), err)
}

// Reboot starts an orderly reboot, and waits until the machine has ended the login.
func (m *Machine) Reboot(ctx context.Context) error {
	var failed *ssh.ExitError
	out, err := m.Run(ctx, "systemctl reboot", nil)
	if errors.As(err, &failed) && failed.Signal() == "" {
		return fmt.Errorf("reboot %s: %w: %s", m.Name, err, out)
	}

	client := m.client
	m.client = nil

	stop := context.AfterFunc(ctx, func() { _ = client.Close() })
	defer stop()

	_ = client.Wait() // it reports how the connection has ended
	return ctx.Err()
}
