package cli

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/overweave/overweave/examples/weaver/internal/addon"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/mesh"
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
	}, &cobra.Command{
		Use:   "cleanup",
		Short: "Remove the add-on's objects from the API server, in a pod",
		Args:  cobra.NoArgs,
		RunE:  func(cmd *cobra.Command, _ []string) error { return addon.Cleanup(cmd.Context(), nil) },
	})
	return cmd
}

func newManifest() *cobra.Command {
	var m addon.Manifest
	var env []string
	var chart bool
	cmd := &cobra.Command{
		Use:   "manifest [-- FLAG...]",
		Short: "Print the manifest that installs the add-on",
		Long: `Print the manifest that installs the add-on. Flags after "--" are passed to "weaver launch".
The add-on needs --password-secret, unless you pass "-- --min-security none" to let any host join.
The manifest replaces all settings of an installed add-on, so repeat them, and run "kubectl diff" before "kubectl apply".`,
		Example: "  weaver cluster manifest --password-secret weave-passwd > weaver.yaml",
		RunE: func(cmd *cobra.Command, args []string) error {
			for _, v := range env {
				name, value, found := strings.Cut(v, "=")
				if !found {
					return fmt.Errorf("--env: %q is not NAME=VALUE", v)
				}
				m.Env = append(m.Env, addon.Variable{Name: name, Value: value})
			}
			m.Args = args
			if err := errors.Join(m.Validate(), checkManifestFlags(m, chart)); err != nil { // fail here rather than in every pod
				return err
			}
			if chart {
				return m.WriteChart(os.Stdout, version) // binary data, which must not be escaped
			}
			return m.Write(cmd.OutOrStdout())
		},
	}
	s := cmd.Flags()
	s.StringVar(&m.Image, "image", "overweave/weaver:"+version, "container image")
	s.StringVar(&m.Secret, "password-secret", "", "name of the Secret that holds the password, under a key of the same name")
	s.StringArrayVar(&env, "env", nil, "environment variable for the add-on, as NAME=VALUE, such as IPALLOC_RANGE=10.0.0.0/16")
	s.StringVar(&m.CNIBinDir, "cni-bin-dir", "/opt/cni/bin", "directory in which the nodes' container runtime looks for CNI plugins")
	s.StringVar(&m.CNIConfDir, "cni-conf-dir", "/etc/cni/net.d", "directory in which the nodes' container runtime looks for CNI configurations")
	s.BoolVar(&chart, "helm-chart", false, "print a Helm chart (a .tgz archive) with these settings as its default values")
	return cmd
}

// checkManifestFlags checks the flags that the daemon gets from a manifest's arguments and variables.
// A chart needs no password yet, because it checks its values when Helm renders it.
func checkManifestFlags(m addon.Manifest, chart bool) error {
	values := map[string]string{"HOSTNAME": "node"}
	for _, v := range m.Env {
		values[v.Name] = v.Value
	}
	env := addon.ReadEnvironment(func(name string) string { return values[name] })
	f, err := parseLaunchFlags(append(env.Flags, m.Args...))
	if err != nil {
		return err
	}
	if f.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q; the add-on finds its peers by itself, or takes them from KUBE_PEERS", f.Arg(0))
	}
	if _, err := netip.ParsePrefix(env.Expose); env.Expose != "" && err != nil {
		return fmt.Errorf("variable WEAVE_EXPOSE_IP: invalid address %q (example: 10.32.0.1/12)", env.Expose)
	}

	if values["WEAVE_PASSWORD"] != "" || f.Lookup("password").Value.String() != "" {
		return addon.ErrLiteralPassword
	}

	// The pods do not inherit this command's environment, so neither a password nor an exemption in it counts.
	hasPassword := m.Secret != "" || f.Lookup("password-file").Value.String() != ""
	open := strings.EqualFold(f.Lookup("min-security").Value.String(), string(mesh.SecurityNone))
	if hasPassword || chart {
		_ = f.Set("password", rand.Text()) // stands for the pod's password; a string flag takes any value
	} else if !open {
		return addon.ErrNoPassword
	}

	c, err := f.values(env.Peers) // without --password-file, which names a file in the pod
	if err != nil {
		return err
	}
	if !slices.Contains([]string{"127.0.0.1:6784", "localhost:6784"}, c.WeaveNet.Addr) {
		return fmt.Errorf("WEAVE_HTTP_ADDR or --weave-addr %q: the manifest's probes need 127.0.0.1:6784", c.WeaveNet.Addr)
	}
	_, err = c.Config.WithDefaults()
	return err
}

// weaveNetLauncher is the command of the main container in Weave Net's manifest.
const weaveNetLauncher = "launch.sh"

// calledByWeaveNet runs what the containers of Weave Net's manifest run, with another image: by its own path, or without arguments
// as the policy controller.
func calledByWeaveNet(ctx context.Context) (done bool, err error) {
	switch {
	case filepath.Base(os.Args[0]) == "init.sh":
		env := addon.ReadEnvironment(os.Getenv)
		return true, addon.Install(env.Host, !env.Hairpin)
	case filepath.Base(os.Args[0]) == weaveNetLauncher:
		return true, runInCluster(ctx, os.Args[1:])
	case len(os.Args) == 1 && os.Getenv("KUBERNETES_SERVICE_HOST") != "":
		slog.Info("the weave container enforces network policies; this container can be removed from the manifest")
		<-ctx.Done()
		return true, nil
	}
	return false, nil
}

// secretVariable holds the path of the mounted Secret. The manifest sets WEAVE_PASSWORD too, because
// Weave Net's image ignores this variable and would otherwise run unencrypted.
const secretVariable = "WEAVER_SECRET_FILE"

// downgradeNode prepares a node for Weave Net. The init container runs again at each start of the pod, and also on nodes that have joined
// later.
func downgradeNode(env addon.Environment) error {
	c, _, err := clusterConfig(env, nil)
	if err != nil {
		return err
	}
	if err := env.DowngradeCNI(); err != nil {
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
	f.secret = os.Getenv(secretVariable)
	c, err = f.config(f.Args())

	// Only Weave Net's manifest has this command. Every release of our manifest runs "weaver cluster run".
	weaveNetManifest := filepath.Base(os.Args[0]) == weaveNetLauncher
	c.Kubernetes.ProbesStatus = weaveNetManifest
	c.Security.WeaveNet = weaveNetManifest

	return c, f.Changed("ipalloc-init"), err
}

// checkStoredRange refuses a changed pod range, with which the daemon would discard the addresses
// of running pods. It reports whether the node is a member of the network, that is, whether it has
// allocated addresses before.
func checkStoredRange(c launch.Config) (member bool, err error) {
	stored, err := c.Files().LoadAllocations()
	if err != nil {
		return false, nil // the daemon fails with the same error, and adds advice
	}
	member = len(stored.Saved.Holdings) > 0
	if member && stored.Range != c.Range {
		return false, fmt.Errorf("pod range changed from %s to %s; restore IPALLOC_RANGE, or remove the add-on from all nodes and install it again", stored.Range, c.Range)
	}
	return member, nil
}

// checkServiceRange refuses a pod range that overlaps the Service range. A member of the network
// only warns, in the background, because stopping would disconnect its pods.
func checkServiceRange(ctx context.Context, a *addon.Addon, c launch.Config, member bool) error {
	check := func() error {
		ctx, cancel := context.WithTimeout(ctx, apiTimeout)
		defer cancel()
		return errors.Join(a.CheckRange(ctx, c.Range), a.CheckRange(ctx, c.Range6))
	}
	if !member {
		return check()
	}
	go func() {
		if err := check(); err != nil {
			c.Log.Warn("some Services may be unreachable", "err", err)
		}
	}()
	return nil
}
