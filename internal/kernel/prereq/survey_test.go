package prereq

import (
	"bytes"
	"compress/gzip"
	"errors"
	"maps"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

// files maps paths to contents. "$M" in a path stands for the running kernel's module directory.
type files map[string]string

func (f files) with(more files) files {
	all := maps.Clone(f)
	maps.Copy(all, more)
	return all
}

func (f files) host(release string, container bool) *host {
	root := fstest.MapFS{"proc/sys/kernel/osrelease": {Data: []byte(release + "\n")}}
	for name, text := range f {
		root[strings.Replace(name, "$M", "lib/modules/"+release, 1)] = &fstest.MapFile{Data: []byte(text)}
	}
	return newHost(root, container)
}

// config returns /proc/config.gz with the given lines.
func config(lines ...string) files {
	var data bytes.Buffer
	w := gzip.NewWriter(&data)
	_, _ = w.Write([]byte("# Kernel Configuration\n" + strings.Join(lines, "\n") + "\n"))
	_ = w.Close()
	return files{"proc/config.gz": data.String()}
}

var errDenied = errors.New("not root")

func TestFindings(t *testing.T) {
	const (
		rhel   = "6.12.0-124.52.2.el10_1.x86_64"
		debian = "6.1.0-50-amd64"

		met, missing, unknown = "met", "missing", "unknown"
	)
	modular := files{"proc/modules": ""}
	bare := modular.with(files{"$M/modules.dep": "kernel/net/bridge/bridge.ko.xz:\n"})
	noLoaders := modular.with(files{
		"$M/modules.dep": "kernel/net/bridge/br_netfilter.ko.xz: kernel/net/bridge/bridge.ko.xz\nkernel/drivers/net/veth.ko:\n",
		"$M/kernel/net/bridge/br_netfilter.ko.xz": "",
		"$M/kernel/drivers/net/veth.ko":           "",
	})
	full := noLoaders.with(files{"$M/modules.builtin": "kernel/nft_compat.ko\nkernel/xt_physdev.ko\n"})
	blacklist := full.with(files{"etc/modprobe.d/a.conf": "blacklist veth\nblacklist br_netfilter\nblacklist bridge\n"})
	upgraded := modular.with(files{"lib/modules/6.2.0/modules.dep": ""})
	ubuntu := bare.with(files{"proc/version": "Linux version 5.15.0-1008-raspi (buildd@bos02) #8-Ubuntu SMP PREEMPT"})

	for _, c := range []struct {
		name        string
		host        *host
		requirement Requirement
		probe       error
		want        string
		text        string // part of the cause or the remedy
		command     string
	}{
		{"a probe overrules the files", bare.host(debian, false), Veth, nil, met, "", ""},
		{"installed", full.host(debian, false), BridgeNetfilter, errNotLoaded, met, "", ""},
		{"not loaded on demand", full.host(debian, false), Veth, syscall.EOPNOTSUPP, missing, "is not loaded", "modprobe veth"},

		{"RHEL", bare.host(rhel, false), BridgeNetfilter, errNotLoaded, missing, "not installed", "dnf install kernel-modules-extra-" + rhel},
		{"Oracle's kernel", bare.host("6.12.0-100.28.2.el10uek.x86_64", false), BridgeNetfilter, errNotLoaded, missing, "install the package", ""},
		{"Ubuntu", ubuntu.host("5.15.0-1008-raspi", false), VXLAN, syscall.EOPNOTSUPP, missing, "not installed", "apt install linux-modules-extra-5.15.0-1008-raspi"},
		{"Debian", bare.host(debian, false), VXLAN, syscall.EOPNOTSUPP, missing, "install the package", ""},
		{"outdated index", modular.with(files{"$M/modules.dep": "veth.ko:\n"}).host(debian, false), Veth, syscall.EOPNOTSUPP, missing, "not installed", ""},

		{"WSL2", config("# CONFIG_NF_TABLES_BRIDGE is not set").host(debian, true), NFTBridge, syscall.EOPNOTSUPP, missing, "built without CONFIG_NF_TABLES_BRIDGE", ""},
		{"option without a module", modular.host(debian, true), NFTBridge, syscall.ENOENT, missing, "built without CONFIG_NF_TABLES_BRIDGE", ""},
		{"module never built", bare.with(config()).host(rhel, false), BridgeNetfilter, errNotLoaded, missing, "built without CONFIG_BRIDGE_NETFILTER", ""},
		{"kernel without modules", files{}.host(debian, true), BridgeNetfilter, errNotLoaded, missing, "built without", ""},

		{"upgraded", upgraded.host(debian, false), Veth, syscall.EOPNOTSUPP, missing, "reboot", ""},
		{"upgraded, not loaded", upgraded.host(debian, false), BridgeNetfilter, errNotLoaded, missing, "reboot", ""},
		{"container with another kernel's modules", upgraded.host(debian, true), BridgeNetfilter, errNotLoaded, unknown, "cannot see", ""},
		{"container", modular.host(rhel, true), BridgeNetfilter, errNotLoaded, unknown, "otherwise run `dnf install", ""},
		{"container without the device", config("CONFIG_TUN=y").host(debian, true), TUN, syscall.ENOENT, missing, "pass that device", ""},
		{"no device, no files", files{}.host(debian, true), TUN, syscall.ENOENT, missing, "pass that device", ""},

		{"dependency disabled", full.with(files{"etc/modprobe.d/cis.conf": "install bridge /bin/false\n"}).host(debian, false), BridgeNetfilter, errNotLoaded, missing, "/etc/modprobe.d/cis.conf forbids", ""},
		{"blacklisted", blacklist.host(debian, false), Veth, errDenied, missing, "/etc/modprobe.d/a.conf forbids", ""},
		{"blacklisted, but loaded by name", blacklist.host(debian, false), BridgeNetfilter, errNotLoaded, met, "", ""},
		{"nothing would load it", noLoaders.host(debian, false), BridgeNetfilter, errNotLoaded, missing, "is not loaded", "modprobe br_netfilter"},
		{"loading disabled", full.with(files{modulesDisabled: "1\n"}).host(debian, false), Veth, syscall.EOPNOTSUPP, missing, "modules-load.d", ""},

		{"no root, installed", full.host(debian, false), Veth, errDenied, met, "", ""},
		{"no root, built in", bare.with(files{"$M/modules.builtin": "kernel/drivers/net/veth.ko\n"}).host(debian, false), Veth, errDenied, met, "", ""},
		{"no root, part of a module", config("CONFIG_NF_TABLES_BRIDGE=m").host(debian, false), NFTBridge, errDenied, met, "", ""},
		{"no root, merged option", bare.with(config()).host(debian, false), NFTCounter, errDenied, met, "", ""},
		{"no root, optional module", bare.with(config("# CONFIG_NFT_BRIDGE_META is not set")).host(debian, false), NFTBridgeMeta, errDenied, met, "", ""},
		{"no root, needed module", bare.with(config("CONFIG_NFT_BRIDGE_META=m")).host(debian, false), NFTBridgeMeta, errDenied, missing, "not installed", ""},
		{"no root, module may be unneeded", bare.host(debian, false), NFTBridgeMeta, errDenied, unknown, "not root", ""},
		{"no root, not built", config().host(debian, false), NFTBridge, errDenied, missing, "built without", ""},
		{"no root, no files", modular.host(debian, false), NFTBridge, errDenied, unknown, "not root", ""},
		{"no root, may be built in", upgraded.host(debian, false), Veth, errDenied, unknown, "not root", ""},

		{"too old", files{}.host("5.4.0", false), NFTRanges, syscall.EINVAL, missing, "older than Linux 5.6", ""},
		{"backported", files{}.host("4.18.0", false), NFTRanges, nil, met, "", ""},
		{"may be backported", files{}.host("5.14.0", false), linuxForLockedPorts, errNoProbe, unknown, "backports", ""},
		{"recent", files{}.host("6.1.0", false), linuxForLockedPorts, errNoProbe, met, "", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := surveyor{host: c.host}
			f := s.judge(c.requirement, c.probe)
			if c.want == met {
				require.Nil(t, f)
				return
			}

			require.NotNil(t, f)
			require.Equal(t, c.want == unknown, f.Unknown, f.Error())
			require.ErrorContains(t, f, c.text)
			require.Equal(t, c.command, f.Command)
			require.Equal(t, strings.HasPrefix(c.command, "modprobe"), strings.Contains(f.Error(), "`modprobe"), f.Error())
		})
	}
}

// lacking surveys all features on a kernel that lacks some requirements, and returns what each feature lacks.
func lacking(t *testing.T, missing ...Requirement) map[Feature][]Requirement {
	probed := map[Requirement]bool{}
	probe := func(r Requirement) error {
		require.False(t, probed[r], "%s was probed twice", r)
		probed[r] = true
		if slices.Contains(missing, r) {
			return syscall.ENOENT
		}
		return nil
	}

	result := map[Feature][]Requirement{}
	for feature, findings := range survey(files{}.host("6.1.0", false), probe, Features()) {
		for _, f := range findings {
			result[feature] = append(result[feature], f.Requirement)
		}
	}
	return result
}

func TestMissingParent(t *testing.T) {
	found := lacking(t, NFTables, NFTConntrack, NFTNumgen)
	require.Equal(t, []Requirement{NFTables}, found[Services])
	require.Empty(t, found[Basics])
}

func TestTCXReplacesFilters(t *testing.T) {
	found := lacking(t, BPFClassifier)
	require.Empty(t, found[AccessRules])
	require.Equal(t, []Requirement{BPFClassifier}, found[BridgedTunnels])

	require.Equal(t, []Requirement{BPFClassifier}, lacking(t, BPFClassifier, TCX)[AccessRules])
}

// The daemon and the check can make the kernel load a module at the same moment.
func TestModuleThatWasStillLoading(t *testing.T) {
	h := files{"sys/module/veth/initstate": "live\n"}.host("6.1.0", false)
	loading := true
	probe := func(r Requirement) error {
		if r == Veth && loading {
			loading = false
			return syscall.EOPNOTSUPP
		}
		return nil
	}

	require.Empty(t, survey(h, probe, []Feature{Basics}))
}
