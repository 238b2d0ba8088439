package daemon

import (
	"context"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// TestSplit checks that every field of Config reaches the core or a feature, and that every setting of the
// core and the features can be reached from Config.
func TestSplit(t *testing.T) {
	samples := []any{
		"x", true, 1, int64(1), uint16(1), time.Second, peer.Name(1), ModeBridge, []string{"x"}, []byte("x"), [][]byte{{}},
		netip.IPv6Loopback(), netip.MustParsePrefix("10.0.0.0/8"), []netip.Prefix{{}}, ipam.Observer(), mesh.SecurityPAKE, peer.Key{1},
		func(context.Context, *enforce.Enforcer) error { return nil }, Docker{Plugin: true}, slog.Default(), os.Stdin,
		netip.MustParseAddrPort("10.0.0.1:1"),
	}
	var all Config
	for _, field := range reflect.VisibleFields(reflect.TypeFor[Config]()) {
		i := slices.IndexFunc(samples, func(v any) bool { return reflect.TypeOf(v) == field.Type })
		require.GreaterOrEqual(t, i, 0, "no sample for %s", field.Name)
		var c Config
		reflect.ValueOf(&c).Elem().FieldByIndex(field.Index).Set(reflect.ValueOf(samples[i]))
		reflect.ValueOf(&all).Elem().FieldByIndex(field.Index).Set(reflect.ValueOf(samples[i]))
		got := reflect.ValueOf(c.split())
		require.False(t, got.IsZero(), field.Name)
		if same := got.FieldByName(field.Name); same.IsValid() {
			require.False(t, same.IsZero(), field.Name)
		}
	}

	exempt := []string{
		"Docker",                       // see TestDocker
		"Systemd", "Config.Supervised", // the embedding program talks to the service manager
		"WeaveNet.Replace",                                // only the command kills another program
		"Config.DockerBridge", "Config.AllowDockerBridge", // package launch copies them from Docker
		"Kubernetes.File",                                                            // only --network-policies follows a file
		"Kubernetes.ExemptSecondary",                                                 // only the command has this setting
		"Config.ClusterID", "Config.Admit", "Kubernetes.Found", "Kubernetes.Refusal", // only the Kubernetes add-on knows its cluster
		"Security.WeaveNet", "Security.Joining", "WeaveNet.ReadOnly", "Config.Unrestricted", // only the Kubernetes add-on has these
		"Config.PasswordSlips", "Security.SettingsFile", // found in the environment of the command
		"WeaveNet.Level",                   // set by launch.Config.Secure
		"Kubernetes.ProbesStatus",          // depends on the add-on's manifest
		"Config.Gaps", "Security.Contents", // set by load
		"Kubernetes.Addon", "Kubernetes.IsNode", "Kubernetes.Backends", "Flows.Services", // callbacks of the Kubernetes add-on
	}
	for part, settings := range reflect.ValueOf(all.split()).Fields() {
		for field, value := range settings.Fields() {
			if name := part.Name + "." + field.Name; value.IsZero() && !slices.Contains(exempt, part.Name) && !slices.Contains(exempt, name) {
				t.Errorf("an embedded daemon cannot set %s; add a field to Config and to split", name)
			}
		}
	}
}

// TestDocker checks that Docker and the feature's configuration have the same fields, and that each
// field is copied to its counterpart alone.
func TestDocker(t *testing.T) {
	samples := []any{"x", true, []string{"x"}, TLS{Verify: true}, regexp.MustCompile("x")}
	public := reflect.TypeFor[Docker]()
	require.Equal(t, public.NumField(), reflect.TypeOf(Docker{}.internal()).NumField())

	for field := range public.Fields() {
		i := slices.IndexFunc(samples, func(v any) bool { return reflect.TypeOf(v) == field.Type })
		require.GreaterOrEqual(t, i, 0, "no sample for %s", field.Name)
		var d Docker
		reflect.ValueOf(&d).Elem().FieldByIndex(field.Index).Set(reflect.ValueOf(samples[i]))

		for got, value := range reflect.ValueOf(d.internal()).Fields() {
			require.Equal(t, got.Name != field.Name, value.IsZero(), "%s after setting %s", got.Name, field.Name)
		}
	}
}

func TestPasswordFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "password")
	require.ErrorIs(t, Run(t.Context(), Config{PasswordFile: path}), os.ErrNotExist)
	require.NoError(t, os.WriteFile(path, []byte("# keyring\nnew\nold\n"), 0o600))
	require.ErrorContains(t, Run(t.Context(), Config{PasswordFile: path, Password: []byte("x")}), "cannot be combined")
	require.ErrorContains(t, Run(t.Context(), Config{MorePasswords: [][]byte{[]byte("x")}}), "requires Password")
	l, err := Config{PasswordFile: path, MinSecurity: mesh.SecurityNone}.load()
	require.NoError(t, err)
	require.Equal(t, "new", string(l.Password))
	require.Contains(t, l.MorePasswords, []byte("old"))
	require.Equal(t, mesh.SecurityNone, l.MinSecurity)
}
