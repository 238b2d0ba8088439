package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/examples/weaver/internal/feature/security"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/internal/format/passwordfile"
	"github.com/overweave/overweave/internal/format/textfile"
	"github.com/overweave/overweave/mesh/keyring"
	"github.com/overweave/overweave/mesh/peer"
)

const maxIdentitiesFile = 4 << 20

func newPassword() *cobra.Command {
	cmd := &cobra.Command{Use: "password", Short: "Compare and rotate the passwords of all hosts"}
	cmd.AddCommand(newPasswordStatus(), newPasswordRotate())
	return cmd
}

func newPasswordStatus() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show which passwords each host has",
		Long: `Show a fingerprint for each password of each host, starting with the password that it dials with. "?"
stands for a password that this host does not have. Fingerprints depend on a secret of this host, so they
cannot be used to guess a password, and other hosts show different fingerprints.

The exit status is 1 if some host has other passwords than this host, or does not respond. Offline hosts
are listed, but do not change the exit status.`,
		Example: "  weaver password status",
		Args:    cobra.NoArgs,
	}
	asJSON := addJSONFlag(cmd)
	return withClient(cmd, func(ctx context.Context, client *api.Client, _ []string) error {
		s, err := knownPeers(ctx, security.Client{API: client})
		if err != nil {
			return err
		}
		var own []string
		for _, p := range s.Peers {
			if p.Identity.Name == s.Self {
				own = p.Passwords
			}
		}
		w, different := tabwriter.NewWriter(cmd.OutOrStdout(), 0, 0, 2, ' ', 0), 0
		fmt.Fprintln(w, "PEER\tNICKNAME\tSTATE\tPASSWORDS")
		var list []listedPasswords
		members := 0
		for _, p := range s.Peers {
			if !isOffline(p) {
				members++
			} else if hasName(s.Revoked, p.Identity.Name) {
				continue
			}

			state := "same"
			switch {
			case isOffline(p):
				state = offline
			case p.Identity.Name == s.Self:
				state = "this host"
			case p.Identity.Key == peer.Key{}, p.Problem != "" && slices.Contains(p.Passwords, "?"):
				state, different = "unknown", different+1
			case !slices.Equal(p.Passwords, own):
				state, different = "different", different+1
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", p.Identity.Name, escape.Line(p.Nickname), state, passwordsText(p))
			list = append(list, listedPasswords{p.Identity.Name, p.Nickname, state, p.Passwords, p.ReadOnly, p.Problem})
		}
		if *asJSON {
			err = printJSON(cmd, list)
		} else {
			err = w.Flush()
		}
		if err != nil || different == 0 {
			return err
		}
		return fmt.Errorf("%d of %d peers have other passwords or did not respond", different, members)
	})
}

// listedPasswords is an element of the output of "password status --json".
type listedPasswords struct {
	Name      peer.Name `json:"name"`
	Nickname  string    `json:"nickname,omitempty"`
	State     string    `json:"state"`
	Passwords []string  `json:"passwords,omitempty"` // fingerprints
	ReadOnly  string    `json:"readOnly,omitempty"`
	Problem   string    `json:"problem,omitempty"`
}

func newPasswordRotate() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "rotate",
		Short: "Change the password of all hosts without an outage",
		Long: `Send a new password to all hosts, encrypted to each host's identity key. The hosts add it to their
password files, dial with it, and remove the old password. Each step waits until all hosts have finished the
step before, so it is safe to interrupt the command and to run it again.

Only the identities that you confirm get the password. Confirm them at the prompt, or pass the output of
'weaver peers list' as --identities after you have reviewed it. The command names the hosts that it would
cut off, including the offline hosts, and then needs --force.`,
		Example: "  weaver password rotate --key-file operator.pem --new-password-file new-password",
		Args:    cobra.NoArgs,
	}
	rotation := addRotationFlags(cmd)
	return withOperator(cmd, func(s *operatorSession, _ []string) error {
		if err := rotation.load(); err != nil {
			return err
		}

		lockedOut, err := rotation.rotate(s)
		if err != nil {
			return err
		}
		return s.retire(lockedOut)
	})
}

// A rotation holds the flags of the commands that rotate the password, and the files that they name.
type rotation struct {
	passwordFile, identitiesFile string
	force                        bool
	admission                    protection.Admission

	password  string
	confirmed []peer.Identity // nil without identitiesFile
}

func addRotationFlags(cmd *cobra.Command) *rotation {
	r := &rotation{}
	r.admission.Lab = inLab()

	cmd.Flags().StringVar(&r.passwordFile, "new-password-file", "", "file with the new password")
	cmd.Flags().StringVar(&r.identitiesFile, "identities", "", "file with the identities that get the new password, as 'weaver peers list' prints them (default: ask)")
	cmd.Flags().BoolVar(&r.force, "force", false, "rotate even though some peers do not get the new password and will be cut off")
	cmd.Flags().BoolVar(&r.admission.AllowWeakPassword, "allow-weak-password", false, "accept a guessable new password")
	return r
}

// load reads the files, so that a mistake is found before any order is signed.
func (r *rotation) load() error {
	if r.passwordFile == "" {
		return errors.New("--new-password-file is required; create it with: " + protection.CreatePasswordFile)
	}
	c, err := passwordfile.File{Path: r.passwordFile}.Read()
	if err != nil {
		return fmt.Errorf("--new-password-file: %w", err)
	}
	if r.password = c.Listed[0]; len(c.Listed) > 1 || c.Ambiguous {
		return fmt.Errorf("--new-password-file: %s has several lines; it must hold only the new password", r.passwordFile)
	}
	if err := r.admission.CheckNewPasswords(passwordfile.Bytes(c.Listed)); err != nil {
		return fmt.Errorf("--new-password-file: %w", err)
	}

	if r.identitiesFile == "" {
		if !isTerminal(os.Stdin) {
			return errors.New("--identities is required without a terminal; review and save the output of 'weaver peers list'")
		}
		return nil
	}
	text, err := textfile.Read(r.identitiesFile, maxIdentitiesFile)
	if err == nil {
		r.confirmed, err = parseIdentities(string(text))
	}
	if err != nil {
		return fmt.Errorf("--identities: %w", err)
	}
	return nil
}

// parseIdentities parses lines of the form "NAME KEY ...". It skips empty lines and comments.
func parseIdentities(text string) (list []peer.Identity, err error) {
	for i, line := range strings.Split(text, "\n") {
		fields := append(strings.Fields(line), "")
		if fields[0] == "" || strings.HasPrefix(fields[0], "#") {
			continue
		}
		var id peer.Identity
		if id.Name, err = peer.Parse(fields[0]); err == nil {
			err = id.Key.UnmarshalText([]byte(fields[1]))
		}
		switch {
		case err != nil:
			return nil, fmt.Errorf("line %d: %w", i+1, err)
		case slices.Contains(list, id):
		case hasName(list, id.Name):
			return nil, fmt.Errorf("line %d: %s is listed with two keys", i+1, id.Name)
		default:
			list = append(list, id)
		}
	}
	if len(list) == 0 {
		return nil, errors.New("no identities in the file")
	}
	return list, nil
}

func hasName(list []peer.Identity, name peer.Name) bool {
	return slices.ContainsFunc(list, func(id peer.Identity) bool { return id.Name == name })
}

// rotateCommand returns the command line of "weaver password rotate" with the flags of this command.
func (s *operatorSession) rotateCommand() string {
	words := []string{"weaver", "password", "rotate"}
	s.cmd.Flags().Visit(func(flag *pflag.Flag) {
		if flag.Name != "keep-password" {
			words = append(words, "--"+flag.Name+"="+flag.Value.String())
		}
	})
	return shellWords(words)
}

// rotate gives the hosts the new password. It returns the hosts that were left out because they did not respond.
func (r *rotation) rotate(s *operatorSession) (lockedOut []peer.Name, err error) {
	known, err := knownPeers(s.cmd.Context(), s.client)
	if err != nil {
		return nil, err
	}
	candidates := slices.DeleteFunc(known.Peers, func(p keyring.Peer) bool { return hasName(known.Revoked, p.Identity.Name) })
	recipients := slices.DeleteFunc(r.confirmed, func(id peer.Identity) bool { return hasName(known.Revoked, id.Name) })
	var prompt, excluded []string
	for _, p := range candidates {
		label := peerLabel(p.Identity.Name, p.Nickname)
		switch responded := (p.Identity.Key != peer.Key{}); {
		case hasName(recipients, p.Identity.Name):
		case !responded:
			excluded = append(excluded, label+": "+escape.Line(p.Problem))
			lockedOut = append(lockedOut, p.Identity.Name)
		case r.identitiesFile != "":
			excluded = append(excluded, label+": not in --identities")
		default:
			recipients, prompt = append(recipients, p.Identity), append(prompt, identityLine(p))
		}
	}
	if len(excluded) > 0 && !r.force {
		return nil, fmt.Errorf("the rotation would cut off %s; bring them back and list them in --identities, or pass --force to do so", strings.Join(excluded, ", "))
	}
	out := s.cmd.OutOrStdout()
	for _, line := range excluded {
		fmt.Fprintln(out, "will be cut off:", line)
	}
	if r.identitiesFile == "" {
		fmt.Fprintf(out, "%s\nSend the new password to these %d identities? [y/N] ", strings.Join(prompt, "\n"), len(prompt))
		answer, _ := bufio.NewReader(os.Stdin).ReadString('\n')
		if !slices.Contains([]string{"y", "yes"}, strings.ToLower(strings.TrimSpace(answer))) {
			return nil, errors.New("not confirmed; the password is unchanged")
		}
	}
	return lockedOut, s.wait(func(ctx context.Context) error { return s.Rotate(ctx, []byte(r.password), recipients) })
}

// retire forgets the hosts that cannot return with their password, so that they do not hold up the next rotation.
func (s *operatorSession) retire(lockedOut []peer.Name) error {
	if len(lockedOut) == 0 {
		return nil
	}

	if err := s.client.Retire(s.cmd.Context(), lockedOut); err != nil {
		return fmt.Errorf("the password was rotated, but the offline hosts are still listed: %w", err)
	}
	return nil
}
