package cni

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"

	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/format/atomicfile"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/internal/format/textfile"
)

// network is the part of a configuration that identifies the network and its daemon. DEL needs nothing else, so an error in the
// rest of the configuration does not prevent the removal of containers.
type network struct {
	Name   string `json:"name"`
	Socket string `json:"socket"` // value of the daemon's flag --http-addr

	delegate delegate
	dataDir  string // see marker
}

// parseNetwork returns the name, the delegate and the data directory even with an error.
func parseNetwork(data []byte) (n network, err error) {
	n.delegate = delegateOf(data)
	n.dataDir = dataDirOf(data)

	var list struct {
		Plugins json.RawMessage `json:"plugins"`
	}
	if err := errors.Join(json.Unmarshal(data, &n), json.Unmarshal(data, &list)); err != nil {
		return n, invalid("%v", err)
	}
	if list.Plugins != nil {
		return n, invalid("this is a list of plugins (a .conflist file); pass one element of \"plugins\", " +
			"together with the list's cniVersion and name")
	}
	if n.Socket, err = api.ParseAddress(cmp.Or(input.Trim(n.Socket), defaultSocket())); err != nil {
		return n, invalid("socket: %v", err)
	}
	return n, nil
}

// dataDirOf returns the directory for the markers. Earlier releases ignored the key, so a mistake selects the default.
func dataDirOf(config []byte) string {
	var c struct{ DataDir string }
	_ = json.Unmarshal(config, &c)

	if dir := input.Trim(c.DataDir); filepath.IsAbs(dir) {
		return dir
	}
	return defaultDataDir
}

// Name is the plugin type that Weave Net uses, and that a cluster's CNI configuration refers to.
const Name = "weave-net"

// ClusterSocket is the control socket of the Kubernetes add-on. Both our manifest and Weave Net's
// manifest mount its directory from the host.
const ClusterSocket = "/var/lib/weave/weaver.sock"

// calledAs reports whether the runtime has called the plugin by the given name.
func calledAs(name string) bool { return filepath.Base(os.Args[0]) == name }

// inCluster reports whether the daemon is presumably the add-on of a cluster. Plain hosts use Weave
// Net's plugin names too, but they have the default control socket and not the add-on's.
func inCluster() bool {
	exists := func(path string) bool { _, err := os.Stat(path); return err == nil }
	return (calledAs(Name) || calledAs(IPAMName)) && (exists(ClusterSocket) || !exists(api.DefaultSocket))
}

func defaultSocket() string {
	if inCluster() {
		return ClusterSocket
	}
	return api.DefaultSocket
}

func (n network) client() *api.Client { return api.NewClient(n.Socket) }

// prefix returns the prefix of the IDs of the network's attachments. Names of networks and IDs of containers contain no slash.
func (n network) prefix() string { return overlayip.CNIPrefix + n.Name + "/" }

// id returns the ID of an attachment at the daemon.
func (n network) id(container, iface string) string { return n.prefix() + container + "/" + iface }

// ContainerID extracts the container ID from the ID of an attachment made by this plugin. It
// returns other IDs unchanged.
func ContainerID(attachment string) string { return overlayip.ParseOwner(attachment).Container }

// config is the network configuration from the runtime. Other keys belong to other plugins.
type config struct {
	network      `json:"-"`
	CNIVersion   string  `json:"cniVersion"`
	NamedNetwork string  `json:"network"`      // empty for the default network
	DefaultRoute *bool   `json:"defaultRoute"` // nil means true
	Hairpin      *bool   `json:"hairpinMode"`  // likewise
	Resolver     bool    `json:"resolver"`     // return the daemon's DNS server to the runtime
	AllowFrom    *string `json:"allowFrom"`    // the access rules of containers whose CNI_ARGS have no such list
	AllowTo      *string `json:"allowTo"`      // likewise
	IPAM         struct {
		Type   string `json:"type"`
		Subnet string `json:"subnet"`
		// Gateway and Routes apply only under Weave Net's plugin names.
		Gateway net.IP         `json:"gateway"`
		Routes  []*types.Route `json:"routes"`
	} `json:"ipam"`
	DNS     types.DNS `json:"dns"`
	Runtime struct {
		IPs []string `json:"ips"`
		MAC string   `json:"mac"`
	} `json:"runtimeConfig"`
	Capabilities json.RawMessage `json:"capabilities"`
	Args         json.RawMessage `json:"args"`
	Previous     json.RawMessage `json:"prevResult"`
}

func parseConfig(data []byte) (c config, err error) {
	if c.network, err = parseNetwork(data); err != nil {
		return c, err
	}
	if err := json.Unmarshal(data, &c); err != nil {
		return c, invalid("%v", err)
	}
	return c, nil
}

// wantsDefaultRoute reports whether containers get a default route via this network.
func (c *config) wantsDefaultRoute() bool { return c.DefaultRoute == nil || *c.DefaultRoute }

// request returns the request for an attachment according to the configuration.
func (c *config) request() (r api.AttachRequest, err error) {
	r.Network, r.DefaultRoute = input.Trim(c.NamedNetwork), c.wantsDefaultRoute()
	r.Hairpin = c.Hairpin == nil || *c.Hairpin
	r.Resolver = c.Resolver
	r.NoMulticastRoute = true // multicast follows the default route, as with the plugin of Weave Net
	if c.delegate != "" {
		return r, nil // the subnet and the requested addresses are meant for the delegate
	}
	if input.Trim(c.IPAM.Subnet) != "" {
		if r.Subnet, err = userinput.AnySubnet(c.IPAM.Subnet); err != nil {
			return r, invalid("ipam.subnet: %v", err)
		}
	}
	for _, s := range c.Runtime.IPs {
		addr, err := userinput.AnyAddress(s, r.Subnet)
		if err != nil {
			return r, invalid("runtimeConfig.ips: %v", err)
		}
		r.Addresses = append(r.Addresses, addr)
	}
	return r, nil
}

// previous returns the result of earlier plugins in the chain, or for CHECK that of the whole chain. It returns nil if there is
// none.
func (c *config) previous() (*types100.Result, error) {
	if len(c.Previous) == 0 || string(c.Previous) == "null" {
		return nil, nil
	}
	// The fields that all versions from 0.3.0 on have in common are encoded in the same way.
	r := &types100.Result{}
	if err := json.Unmarshal(c.Previous, r); err != nil {
		return nil, invalid("prevResult: %v", err)
	}
	if slices.Contains(r.Interfaces, nil) || slices.Contains(r.IPs, nil) || slices.Contains(r.Routes, nil) {
		return nil, invalid("prevResult: an element of a list is null")
	}
	r.CNIVersion = types100.ImplementedSpecVersion
	return r, nil
}

// ConfigFile is the name of a cluster's CNI configuration file, the same as in Weave Net.
const ConfigFile = "10-weave.conflist"

// configVersion is the highest version that the plugin of Weave Net 2.8 accepts. It finds the file on the way back.
const configVersion = "0.3.0"

// WriteConfig creates [ConfigFile] in dir unless the file already exists. plugins is the directory
// of the CNI executables, and settings holds this plugin's configuration keys.
func WriteConfig(dir, plugins string, settings map[string]any) error {
	settings["type"] = Name
	list := []any{settings}
	for _, p := range []struct{ name, capability string }{{"portmap", "portMappings"}, {"bandwidth", "bandwidth"}} {
		if _, err := os.Stat(filepath.Join(plugins, p.name)); err == nil { // otherwise no pod would start
			list = append(list, map[string]any{"type": p.name, "capabilities": map[string]bool{p.capability: true}})
		}
	}
	text, err := json.MarshalIndent(map[string]any{"cniVersion": configVersion, "name": "weave", "plugins": list}, "", "  ")
	if err != nil {
		return err
	}
	text = append(text, '\n')
	path := filepath.Join(dir, ConfigFile)
	last, err := textfile.ReadRegular(path, maxConfig) // a crash may have left an empty file
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("CNI configuration: %w", err)
	}
	former := bytes.Replace(text, []byte(configVersion), []byte("1.0.0"), 1) // that of an earlier version
	if len(last) > 0 && !bytes.Equal(last, former) {
		return nil
	}
	return atomicfile.Write(path, text, 0o644)
}

// invalid returns the CNI error for an invalid configuration.
func invalid(format string, args ...any) error {
	return types.NewError(types.ErrInvalidNetworkConfig, "invalid network configuration", fmt.Sprintf(format, args...))
}
