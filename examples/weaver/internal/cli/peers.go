package cli

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/feature/security"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/mesh/keyring"
	"github.com/overweave/overweave/mesh/peer"
)

func newPeers() *cobra.Command {
	cmd := &cobra.Command{Use: "peers", Short: "List the identities of hosts, and revoke them"}
	cmd.AddCommand(newPeersList(), newPeersRevoke(), newPeersRestore())
	return cmd
}

func newPeersList() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "list",
		Short: "Print the name, identity key and nickname of each host",
		Long: `Print the name, identity key and nickname of each host. Revoked hosts, offline hosts and hosts that do
not respond are printed as comments.

Any host that has the password can join under a new identity. To be sure that a key belongs to one of your
hosts, compare it with the output of --self on that host.`,
		Example: "  weaver peers list",
		Args:    cobra.NoArgs,
	}
	self := cmd.Flags().Bool("self", false, "print only this host")
	asJSON := addJSONFlag(cmd)
	return withClient(cmd, func(ctx context.Context, client *api.Client, _ []string) error {
		survey := knownPeers
		if *self {
			survey = ownPeer
		}
		s, err := survey(ctx, security.Client{API: client})
		if err != nil {
			return err
		}

		var list []listedPeer
		for _, p := range s.Peers {
			if *self && p.Identity.Name == s.Self || !*self && !hasName(s.Revoked, p.Identity.Name) {
				list = append(list, listedPeer{Name: p.Identity.Name, Key: p.Identity.Key, Nickname: p.Nickname, Problem: p.Problem})
			}
		}
		for _, id := range s.Revoked {
			if !*self {
				list = append(list, listedPeer{Name: id.Name, Key: id.Key, Revoked: true})
			}
		}
		if *asJSON {
			return printJSON(cmd, list)
		}
		printLines(cmd, list...)
		return nil
	})
}

// ownPeer is like knownPeers, but may omit all other hosts.
func ownPeer(ctx context.Context, client security.Client) (keyring.Survey, error) {
	return client.SurveySelf(ctx)
}

// listedPeer is a line of "peers list".
type listedPeer struct {
	Name     peer.Name `json:"name"`
	Key      peer.Key  `json:"key,omitzero"` // zero if the host did not respond
	Nickname string    `json:"nickname,omitempty"`
	Problem  string    `json:"problem,omitempty"`
	Revoked  bool      `json:"revoked,omitempty"`
}

func (p listedPeer) String() string {
	switch {
	case p.Revoked:
		return "# " + p.Name.String() + ": revoked"
	case p.Key == peer.Key{}:
		return "# " + peerLabel(p.Name, p.Nickname) + ": " + escape.Line(p.Problem)
	}
	return identityLine(keyring.Peer{Identity: peer.Identity{Name: p.Name, Key: p.Key}, Nickname: p.Nickname})
}

func identityLine(p keyring.Peer) string {
	return strings.TrimSpace(fmt.Sprintf("%s  %s  %s", p.Identity.Name, p.Identity.Key, escape.Line(p.Nickname)))
}

func newPeersRevoke() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "revoke PEER",
		Short: "Disconnect a host everywhere, and keep it out",
		Long: `Make all hosts refuse PEER, which is a name or a nickname. The revocation survives restarts.

A host that knows the password can return under a new identity, so the command then rotates the password,
as 'weaver password rotate' does. If the rotation fails, the revocation stays in effect, and the command
exits with an error. Pass --keep-password if you change the password in another way, as in Kubernetes.`,
		Example: "  weaver peers revoke host3 --key-file operator.pem --new-password-file new-password",
		Args:    cobra.ExactArgs(1),
	}
	rotation := addRotationFlags(cmd)
	keepPassword := cmd.Flags().Bool("keep-password", false, "do not rotate the password, although the host can return with it")

	return withOperator(cmd, func(s *operatorSession, args []string) error {
		if *keepPassword {
			return s.revokeOnly(args[0])
		}
		return s.revokeAndRotate(args[0], rotation)
	})
}

func (s *operatorSession) revokeOnly(text string) error {
	for _, name := range []string{"new-password-file", "identities"} {
		if s.cmd.Flags().Changed(name) {
			return fmt.Errorf("--keep-password and --%s contradict each other", name)
		}
	}

	if err := s.revoke(text); err != nil {
		return err
	}
	_, err := fmt.Fprintln(s.cmd.OutOrStdout(), "The host still knows the password, and can return under a new identity until you run 'weaver password rotate'.")
	return err
}

func (s *operatorSession) revokeAndRotate(text string, r *rotation) error {
	if r.passwordFile == "" {
		return errors.New("a revoked host can return with the password; pass --new-password-file FILE to rotate it " +
			"(create the file with: " + protection.CreatePasswordFile + "), or pass --keep-password")
	}
	if err := r.load(); err != nil {
		return err
	}

	inUse, err := s.client.Accepts(s.cmd.Context(), r.password)
	if err != nil {
		return err
	}
	if inUse {
		return errors.New("--new-password-file: the cluster already has this password, so the revoked host knows it; create another with: " + protection.CreatePasswordFile)
	}

	// A revocation is urgent, so other hosts that would hold up the rotation do not prevent it.
	if err := s.revoke(text); err != nil {
		return err
	}

	lockedOut, err := r.rotate(s)
	if err != nil {
		// The error is not wrapped, because Main would print nothing but "interrupted" after Ctrl-C.
		return fmt.Errorf("the host is revoked, but can return under a new identity, because the rotation has failed: %v; "+
			`edit each host's password file as in the guide "Changing the password", or resolve that and run: %s`, err, s.rotateCommand())
	}
	return s.retire(lockedOut)
}

func (s *operatorSession) revoke(text string) error {
	op, known, err := s.startRevocation()
	if err != nil {
		return err
	}
	id, err := findPeer(known, text)
	if err != nil {
		return err
	}

	if err := s.wait(func(ctx context.Context) error { return op.Revoke(ctx, id) }); err != nil {
		return err
	}
	after, err := op.Cluster.Survey(s.cmd.Context())
	if err != nil {
		return err
	}

	operator := peer.Key(s.Key.Public().(ed25519.PublicKey))
	for _, p := range known.Peers {
		var why string
		switch name := p.Identity.Name; {
		case hasName(after.Revoked, name):
			continue
		case p.Identity.Key == peer.Key{}:
			why = escape.Line(p.Problem)
		case p.Operator != operator:
			why = "it does not have this operator key"
		case !slices.ContainsFunc(after.Peers, func(q keyring.Peer) bool { return q.Identity.Name == name }):
			why = "it is no longer connected"
		default:
			continue
		}
		fmt.Fprintf(s.cmd.OutOrStdout(), "warning: %s may still admit the revoked host: %s\n", peerLabel(p.Identity.Name, p.Nickname), why)
	}
	return nil
}

// startRevocation returns the known peers, and an operator that starts from the same survey. The operator must be
// used at once, so it is not suitable for a rotation, which may wait for the user.
func (s *operatorSession) startRevocation() (keyring.Operator, keyring.Survey, error) {
	op := s.Operator
	op.Cluster = &surveyCache{Cluster: op.Cluster}

	members, err := op.Cluster.Survey(s.cmd.Context())
	if err != nil {
		return op, members, err
	}
	known, err := withOfflinePeers(s.cmd.Context(), s.client, members)
	return op, known, err
}

// A surveyCache repeats a survey until the next order is submitted. A survey costs a key exchange with every
// host, and takes seconds if one host does not respond. An operator submits its order again before each poll, so
// it still sees the progress.
type surveyCache struct {
	keyring.Cluster
	last *keyring.Survey
}

func (c *surveyCache) Survey(ctx context.Context) (keyring.Survey, error) {
	if c.last != nil {
		return *c.last, nil
	}

	s, err := c.Cluster.Survey(ctx)
	if err == nil {
		c.last = &s
	}
	return s, err
}

func (c *surveyCache) Submit(ctx context.Context, order []byte) error {
	c.last = nil
	return c.Cluster.Submit(ctx, order)
}

// findPeer resolves a name or a nickname. A name wins, because any peer can take another's name as its
// nickname. The key of the result is zero if it is unknown.
func findPeer(known keyring.Survey, text string) (peer.Identity, error) {
	text = input.Trim(text)
	name, errName := peer.Parse(text)
	var found []peer.Identity
	for _, p := range known.Peers {
		if errName == nil && p.Identity.Name == name || errName != nil && text != "" && strings.EqualFold(p.Nickname, text) {
			found = append(found, p.Identity)
		}
	}
	switch {
	case len(found) > 1:
		return peer.Identity{}, fmt.Errorf("%d peers have the nickname %q; specify the name, as 'weaver peers list' prints it", len(found), text)
	case len(found) == 0 && errName != nil:
		return peer.Identity{}, fmt.Errorf("unknown peer %q; specify its name if it is offline", text)
	}
	id := append(found, peer.Identity{Name: name})[0]
	for _, revoked := range known.Revoked {
		if revoked.Name == id.Name && id.Key == (peer.Key{}) {
			id = revoked // repeating the command must not forget the key
		}
	}
	return id, nil
}

// findRevoked resolves the name or the nickname of a revoked peer. Offline peers that are not revoked do not make
// a nickname ambiguous.
func findRevoked(known keyring.Survey, text string) (peer.Name, error) {
	candidates := known
	candidates.Peers = slices.DeleteFunc(slices.Clone(known.Peers), func(p keyring.Peer) bool {
		return isOffline(p) && !hasName(known.Revoked, p.Identity.Name)
	})

	id, err := findPeer(candidates, text)
	if err != nil {
		id, err = findPeer(known, text) // the text may name one of those peers
	}
	if err != nil {
		return 0, err
	}

	if !hasName(known.Revoked, id.Name) {
		return 0, errors.New(id.Name.String() + " is not revoked")
	}
	return id.Name, nil
}

func newPeersRestore() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "restore PEER",
		Short:   "Undo the revocation of a host",
		Long:    "Undo the revocation of PEER. If the password was rotated meanwhile, give the host the new password.",
		Example: "  weaver peers restore 0a:00:00:00:00:03 --key-file operator.pem",
		Args:    cobra.ExactArgs(1),
	}
	return withOperator(cmd, func(s *operatorSession, args []string) error {
		op, known, err := s.startRevocation()
		if err != nil {
			return err
		}
		name, err := findRevoked(known, args[0])
		if err != nil {
			return err
		}
		return s.wait(func(ctx context.Context) error { return op.Restore(ctx, name) })
	})
}
