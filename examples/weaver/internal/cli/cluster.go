package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/examples/weaver/addon"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/ipam"
)

// newClusterCommand returns the commands for the add-on of a Kubernetes cluster.
func newClusterCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cluster",
		Short: "Install and run the Kubernetes add-on",
		Args:  cobra.NoArgs,
	}
	cmd.AddCommand(newManifest(), &cobra.Command{
		Use:   "run [FLAG...]",
		Short: "Run the daemon in a pod of the add-on",
		Long: `Run the daemon in a pod of the add-on. Settings come from the environment and from any flags of
"weaver launch".`,
		DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if slices.Contains(args, "--help") || slices.Contains(args, "-h") {
				return cmd.Help()
			}
			return runInCluster(cmd.Context(), args)
		},
	}, &cobra.Command{
		Use:   "downgrade",
		Short: "Prepare a node for Weave Net 2.8, from an init container",
		Args:  cobra.NoArgs,
		RunE:  func(*cobra.Command, []string) error { return downgradeNode(addon.ReadEnvironment(os.Getenv)) },
	})
	return cmd
}

func newManifest() *cobra.Command {
	var m addon.Manifest
	var env []string
	cmd := &cobra.Command{
		Use:     "manifest [-- FLAG...]",
		Short:   "Print the manifest that installs the add-on",
		Long:    "Print the manifest that installs the add-on. Flags after \"--\" are passed to \"weaver launch\".",
		Example: "  weaver cluster manifest --password-secret weave-passwd | kubectl apply -f -",
		RunE: func(cmd *cobra.Command, args []string) error {
			for _, v := range env {
				name, value, found := strings.Cut(v, "=")
				if !found {
					return fmt.Errorf("--env: %q is not NAME=VALUE", v)
				}
				m.Env = append(m.Env, addon.Variable{Name: name, Value: value})
			}
			if err := checkBooleans(newLaunch().Flags(), args); err != nil { // fail here rather than in every pod
				return err
			}
			m.Args = args
			return m.Write(cmd.OutOrStdout())
		},
	}
	s := cmd.Flags()
	s.StringVar(&m.Image, "image", "overweave/weaver:"+version, "container image")
	s.StringVar(&m.Secret, "password-secret", "", "name of the Secret that holds the password, under a key of the same name (default: no encryption)")
	s.StringArrayVar(&env, "env", nil, "environment variable for the add-on, as NAME=VALUE, such as IPALLOC_RANGE=10.0.0.0/16")
	return cmd
}

// calledByWeaveNet runs what the containers of Weave Net's manifest run, with another image: by its own path, or without arguments
// as the policy controller.
func calledByWeaveNet(ctx context.Context) (done bool, err error) {
	switch {
	case filepath.Base(os.Args[0]) == "init.sh":
		env := addon.ReadEnvironment(os.Getenv)
		return true, addon.Install(env.Host, !env.Hairpin)
	case filepath.Base(os.Args[0]) == "launch.sh":
		return true, runInCluster(ctx, os.Args[1:])
	case len(os.Args) == 1 && os.Getenv("KUBERNETES_SERVICE_HOST") != "":
		slog.Info("the weave container enforces network policies; this container can be removed from the manifest")
		<-ctx.Done()
		return true, nil
	}
	return false, nil
}

// apiPatience is how long a node that has run before waits for the API server. It then connects to the nodes of the last run.
const apiPatience = 10 * time.Second

// runInCluster runs the daemon with the add-on.
func runInCluster(ctx context.Context, args []string) error {
	env := addon.ReadEnvironment(os.Getenv)
	c, bootstrapGiven, err := clusterConfig(env, args)
	if err != nil {
		return err
	}
	c.Identity = env.Node
	config := addon.Config{Node: env.Node, Control: env.Control, KeepPeers: len(env.Peers) > 0, Host: env.Host, NoHairpin: !env.Hairpin, Expose: env.Expose, Log: c.Log}
	if env.Init {
		config.Host = "" // a container that has run before has installed the files
	}
	a, err := addon.New(config)
	if err != nil {
		return err
	}
	if c.Peers = env.Peers; len(c.Peers) == 0 {
		var all int
		if c.Peers, all, err = findPeers(ctx, a, c); err != nil {
			return err
		}
		if c.Resume = all == 0; !c.Resume && !bootstrapGiven {
			c.Bootstrap = ipam.Consensus(all)
		}
	}
	if env.Policies {
		c.Kubernetes.Cluster = a.Policies
	}
	if err := linkSocket(api.DefaultSocket, env.Control); err != nil {
		c.Log.Warn("commands in this container need the flag --http-addr", "addr", env.Control, "err", err)
	}
	parts, ctx := errgroup.WithContext(ctx)
	parts.Go(func() error {
		if err := launch.Run(ctx, c); err != nil || ctx.Err() != nil {
			return err
		}
		return errors.New("the daemon stopped")
	})
	parts.Go(func() error { return a.Run(ctx) })
	return parts.Wait()
}

// downgradeNode prepares a node for Weave Net. The init container runs again at each start of the pod, and also on nodes that have joined
// later.
func downgradeNode(env addon.Environment) error {
	c, _, err := clusterConfig(env, nil)
	if err != nil {
		return err
	}
	if _, err := os.Stat(c.DBPrefix + "weaver.db"); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	_, err = launch.Downgrade(c, env.WeaveNet)
	return err
}

// linkSocket lets commands find the control socket at the default path. The socket of another daemon stays there.
func linkSocket(path, control string) error {
	if err := os.Symlink(control, path); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// clusterConfig parses the flags of the daemon. bootstrapGiven reports whether they say how the first address ring is made.
func clusterConfig(env addon.Environment, args []string) (c launch.Config, bootstrapGiven bool, err error) {
	f, err := parseLaunchFlags(append(env.Flags, args...))
	if err != nil {
		return c, false, err
	}
	c, err = f.config(f.Args())
	return c, f.Changed("ipalloc-init"), err
}

// findPeers asks the API server for the other nodes, until it answers. If it does not, a node that has run before goes on without.
func findPeers(ctx context.Context, a *addon.Addon, c launch.Config) (peers []string, all int, err error) {
	_, err = os.Stat(c.DBPrefix + "weaver.db")
	known, reported := err == nil, ""
	for end := time.Now().Add(apiPatience); ; {
		limited, cancel := context.WithTimeout(ctx, apiPatience)
		peers, all, err = a.Peers(limited)
		cancel()
		switch {
		case err == nil:
			return peers, all, nil
		case ctx.Err() != nil:
			return nil, 0, ctx.Err()
		case known && time.Now().After(end):
			c.Log.Warn("API server not responding; connecting to the nodes known from the previous run", "err", err)
			return nil, 0, nil
		}
		if reported != err.Error() {
			reported = err.Error()
			c.Log.Warn("waiting for the API server", "err", err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
}
