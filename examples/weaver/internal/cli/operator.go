package cli

import (
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/feature/security"
	"github.com/overweave/overweave/internal/format/textfile"
	"github.com/overweave/overweave/mesh/keyring"
	"github.com/overweave/overweave/mesh/peer"
)

const maxKeyFile = 4 << 10

func newOperatorKey() *cobra.Command {
	return &cobra.Command{
		Use:   "operator-key FILE",
		Short: "Create the key that signs revocations and rotations",
		Long: `Write a new private key to FILE unless the file exists, and print its public key. Launch every daemon
with the public key as --operator-key. Do not leave the file on the hosts, and use a separate key for each
cluster.`,
		Example: "  weaver operator-key operator.pem",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			key, err := readOperatorKey(args[0])
			if errors.Is(err, fs.ErrNotExist) {
				key, err = createOperatorKey(args[0])
			}
			if err != nil {
				return err
			}
			_, err = fmt.Fprintln(cmd.OutOrStdout(), peer.Key(key.Public().(ed25519.PublicKey)))
			return err
		},
	}
}

func createOperatorKey(path string) (ed25519.PrivateKey, error) {
	_, key, _ := ed25519.GenerateKey(nil) // never fails
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	return key, errors.Join(pem.Encode(f, &pem.Block{Type: "PRIVATE KEY", Bytes: der}), f.Sync(), f.Close())
}

func readOperatorKey(path string) (ed25519.PrivateKey, error) {
	text, err := textfile.Read(path, maxKeyFile)
	if err != nil {
		return nil, err
	}
	if block, _ := pem.Decode(text); block != nil {
		parsed, _ := x509.ParsePKCS8PrivateKey(block.Bytes)
		if key, ok := parsed.(ed25519.PrivateKey); ok {
			return key, nil
		}
	}
	return nil, fmt.Errorf("%s is not an unencrypted Ed25519 private key in PEM format", path)
}

// An operatorSession is the state of a command that signs orders.
type operatorSession struct {
	keyring.Operator
	cmd     *cobra.Command
	client  security.Client
	timeout time.Duration
}

// withOperator completes a command that signs orders. It adds the operator's flags, and passes a
// session with the operator's key to run.
func withOperator(cmd *cobra.Command, run func(s *operatorSession, args []string) error) *cobra.Command {
	keyFile := cmd.Flags().String("key-file", "", "file with the operator's private key; see 'weaver operator-key'")
	timeout := cmd.Flags().Duration("timeout", 2*time.Minute, "how long to wait for lagging peers")
	return withClient(cmd, func(_ context.Context, client *api.Client, args []string) error {
		switch {
		case *keyFile == "":
			return errors.New("--key-file is required; without an operator key, edit the password file of each host instead")
		case *timeout <= 0:
			return errors.New("--timeout must be positive")
		}
		key, err := readOperatorKey(*keyFile)
		if err != nil {
			return fmt.Errorf("--key-file: %w", err)
		}
		s := &operatorSession{cmd: cmd, client: security.Client{API: client}, timeout: *timeout}
		last := ""
		s.Operator = keyring.Operator{Key: key, Cluster: s.client, Progress: func(step string, lagging []keyring.Peer) {
			if text := progressText(step, lagging); text != last {
				last = text
				fmt.Fprint(cmd.OutOrStdout(), text)
			}
		}}
		return run(s, args)
	})
}

// wait runs a method of the operator with the timeout.
func (s *operatorSession) wait(f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(s.cmd.Context(), s.timeout)
	defer cancel()
	err := f(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("%w; run the same command again to continue", err)
	}
	return err
}

func progressText(step string, lagging []keyring.Peer) string {
	if len(lagging) == 0 {
		return step + ": done\n"
	}
	text := ""
	for _, p := range lagging {
		text += fmt.Sprintf("%s: waiting for %s: %s\n", step, peerLabel(p.Identity.Name, p.Nickname), passwordsText(p))
	}
	return text
}

func peerLabel(name peer.Name, nickname string) string {
	if nickname == "" {
		return name.String()
	}
	return fmt.Sprintf("%s (%s)", name, escape.Line(nickname))
}

// passwordsText describes a peer's passwords by their fingerprints, and any problem.
func passwordsText(p keyring.Peer) string {
	text := strings.Join(p.Passwords, " ")
	switch {
	case p.Identity.Key == peer.Key{}:
		return escape.Line(p.Problem)
	case text == "":
		text = "no password"
	}
	if p.Problem != "" {
		text += " (" + escape.Line(p.Problem) + ")"
	}
	return text
}

// offline begins the Problem of a peer that is not in the mesh.
const offline = "offline"

func isOffline(p keyring.Peer) bool {
	return p.Identity.Key == peer.Key{} && strings.HasPrefix(p.Problem, offline)
}

// knownPeers returns the members of the mesh, followed by the offline peers that may return.
func knownPeers(ctx context.Context, client security.Client) (keyring.Survey, error) {
	known, err := client.Survey(ctx)
	if err != nil {
		return known, err
	}
	return withOfflinePeers(ctx, client, known)
}

// withOfflinePeers returns a copy of a survey that also lists the offline peers that may return.
func withOfflinePeers(ctx context.Context, client security.Client, known keyring.Survey) (keyring.Survey, error) {
	known.Peers = slices.Clone(known.Peers)

	absent, err := client.Absent(ctx)
	if err != nil {
		return known, err
	}
	report, err := client.API.ReportOf(ctx, api.Query{Allocators: true})
	if err != nil {
		return known, err
	}

	listed := map[peer.Name]bool{}
	for _, p := range known.Peers {
		listed[p.Identity.Name] = true
	}
	add := func(name peer.Name, nickname, problem string) {
		if !listed[name] {
			listed[name] = true
			known.Peers = append(known.Peers, keyring.Peer{Identity: peer.Identity{Name: name}, Nickname: nickname, Problem: problem})
		}
	}

	for _, h := range absent {
		add(h.Name, h.Nickname, offline+" since "+h.Seen.Local().Format("2006-01-02 15:04"))
	}

	// The ring also knows the stations, and the hosts that left before any daemon kept a record of them.
	if report.IPAM != nil {
		for _, p := range report.IPAM.Peers {
			add(p.Peer, p.Nickname, offline)
		}
	}
	return known, nil
}
