package kube

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// APIPort is the TCP port of every API server.
const APIPort = 6443

// ControlPlane is etcd and an API server, without controllers, a scheduler or kubelets. The test
// creates the Node and Pod objects, and writes their status. Its processes end with the lab.
type ControlPlane struct {
	// Addr is the API server's address.
	Addr netip.Addr

	host   *lab.Host
	dir    string
	server *lab.Cmd // nil while it is stopped
}

// NewControlPlane starts a control plane on a host that has the address addr, and waits until it
// answers. It stores its files in dir. Of the [Tools], it needs only Kubernetes.
func NewControlPlane(ctx context.Context, host *lab.Host, addr netip.Addr, dir string) (*ControlPlane, error) {
	if err := writeCredentials(dir, addr); err != nil {
		return nil, err
	}

	p := &ControlPlane{Addr: addr, host: host, dir: dir}
	if _, err := p.run(etcdCommand(dir)); err != nil {
		return nil, err
	}
	return p, p.Start(ctx)
}

// Start starts the API server after [ControlPlane.Stop], and waits until it answers.
func (p *ControlPlane) Start(ctx context.Context) (err error) {
	// No controller creates the default service account, without which this plugin refuses pods.
	command := append(apiServerCommand(p.dir, p.Addr), "--disable-admission-plugins", "ServiceAccount")
	if p.server, err = p.run(command); err != nil {
		return err
	}
	return awaitAPIServer(ctx, p.Kubectl)
}

// Stop kills the API server. Its objects stay in etcd.
func (p *ControlPlane) Stop() {
	if p.server == nil {
		return
	}
	_ = p.server.Process.Kill() // it may have exited already
	_ = p.server.Wait()         // the error only reports the signal
	p.server = nil
}

// CAFile returns the path of the certificates with which clients verify the API server.
func (p *ControlPlane) CAFile() string { return filepath.Join(p.dir, "certificates/apiserver.crt") }

// Kubectl runs kubectl as an administrator with the given standard input, and returns its combined
// output.
func (p *ControlPlane) Kubectl(ctx context.Context, input string, args ...string) (string, error) {
	return kubectl(ctx, p.host.Command, p.dir, input, args)
}

// Helm runs helm as an administrator, and returns its output.
func (p *ControlPlane) Helm(ctx context.Context, args ...string) (string, error) {
	return helm(ctx, p.host.Command, p.dir, args)
}

// run starts a component in the background, and appends its output to NAME.log.
func (p *ControlPlane) run(command []string) (*lab.Cmd, error) {
	log, err := os.OpenFile(filepath.Join(p.dir, command[0]+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	defer log.Close()

	cmd := p.host.Command(context.Background(), programOf(toolbox.Kubernetes(), command[0]), command[1:]...)
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	return cmd, nil
}

// kubeconfig is the file with which all components connect, as administrators.
const kubeconfig = `apiVersion: v1
kind: Config
clusters: [{name: lab, cluster: {server: "https://%s", insecure-skip-tls-verify: true}}]
users: [{name: admin, user: {token: %s}}]
contexts: [{name: lab, context: {cluster: lab, user: admin}}]
current-context: lab
`

// writeCredentials creates the administrator's token, and the key that signs service accounts.
func writeCredentials(dir string, server netip.Addr) error {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return err
	}
	accounts := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})

	token := rand.Text()
	return errors.Join(
		os.WriteFile(filepath.Join(dir, "kubeconfig"), fmt.Appendf(nil, kubeconfig, netip.AddrPortFrom(server, APIPort), token), 0o600),
		os.WriteFile(filepath.Join(dir, "tokens.csv"), fmt.Appendf(nil, "%s,admin,admin,system:masters\n", token), 0o600),
		os.WriteFile(filepath.Join(dir, "accounts.pem"), accounts, 0o600))
}

func etcdCommand(dir string) []string {
	return []string{
		"etcd", "--data-dir", filepath.Join(dir, "etcd"), "--log-level", "warn",
		"--listen-client-urls", "http://127.0.0.1:2379",
		"--advertise-client-urls", "http://127.0.0.1:2379",
		"--listen-peer-urls", "http://127.0.0.1:2380",
	}
}

func apiServerCommand(dir string, addr netip.Addr) []string {
	return []string{
		"kube-apiserver", "--etcd-servers", "http://127.0.0.1:2379", "--allow-privileged",
		"--advertise-address", addr.String(),
		"--cert-dir", filepath.Join(dir, "certificates"),
		"--service-cluster-ip-range", "10.96.0.0/16,fd00:96::/112",
		"--kubelet-preferred-address-types", "InternalIP",
		"--authorization-mode", "RBAC",
		"--token-auth-file", filepath.Join(dir, "tokens.csv"),
		"--service-account-issuer", "https://lab",
		"--service-account-key-file", filepath.Join(dir, "accounts.pem"),
		"--service-account-signing-key-file", filepath.Join(dir, "accounts.pem"),
	}
}

// awaitAPIServer waits until the API server is ready.
func awaitAPIServer(ctx context.Context, kubectl func(context.Context, string, ...string) (string, error)) error {
	for {
		_, err := kubectl(ctx, "", "get", "--raw", "/readyz")
		if err == nil {
			return nil
		}

		select {
		case <-ctx.Done():
			return fmt.Errorf("the API server does not answer: %w", err)
		case <-time.After(startPoll):
		}
	}
}

// kubectl runs kubectl with the credentials in dir. The function command decides on which host.
func kubectl(ctx context.Context, command func(context.Context, string, ...string) *lab.Cmd, dir, input string, args []string) (string, error) {
	flags := []string{"--kubeconfig", filepath.Join(dir, "kubeconfig"), "--cache-dir", filepath.Join(dir, "cache")}
	cmd := command(ctx, programOf(toolbox.Kubernetes(), "kubectl"), append(flags, args...)...)
	cmd.Stdin = strings.NewReader(input)

	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("kubectl %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return string(out), err
}
