package main

import (
	"embed"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/goreleaser/nfpm/v2"
	_ "github.com/goreleaser/nfpm/v2/deb" // registers the format
	"github.com/goreleaser/nfpm/v2/files"
	_ "github.com/goreleaser/nfpm/v2/rpm" // registers the format
)

// installed are the scripts of the packages, and the template of the settings file.
//
//go:embed files
var installed embed.FS

// These paths in the checkout belong to the daemon, which embeds the files for "weaver install".
const (
	unitFile  = "examples/weaver/internal/systemdunit/weaver.service"
	extrasDir = "examples/weaver/internal/install/files"
)

// packages writes a .deb and an .rpm for each architecture.
func (r *release) packages() error {
	dir, err := os.MkdirTemp("", "release-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if err := os.CopyFS(dir, installed); err != nil {
		return err
	}
	for _, arch := range architectures {
		for _, format := range []string{"deb", "rpm"} {
			if err := r.pack(format, arch, filepath.Join(dir, "files")); err != nil {
				return fmt.Errorf("%s for %s: %w", format, arch, err)
			}
		}
	}
	return nil
}

func (r *release) pack(format, arch, dir string) error {
	packager, err := nfpm.Get(format)
	if err != nil {
		return err
	}
	info := nfpm.WithDefaults(r.describe(format, arch, dir))
	if err := nfpm.PrepareForPackager(info, format); err != nil {
		return err
	}
	f, err := os.Create(filepath.Join(r.dir, packager.ConventionalFileName(info)))
	if err != nil {
		return err
	}
	defer f.Close()
	if err := packager.Package(info, f); err != nil {
		return err
	}
	return f.Close()
}

// describe returns the description of a package with the files in dir.
func (r *release) describe(format, arch, dir string) *nfpm.Info {
	file := func(source, destination, kind string, mode os.FileMode) *files.Content {
		return &files.Content{
			Source: source, Destination: destination, Type: kind,
			FileInfo: &files.ContentFileInfo{Mode: mode, MTime: r.time, Owner: "root", Group: "root"},
		}
	}
	info := &nfpm.Info{
		Name: "weaver", Arch: strings.Replace(arch, "arm", "arm6", 1), Platform: "linux", Version: strings.TrimPrefix(r.version, "v"),
		Section: "net", Priority: "optional", License: "Apache-2.0", Homepage: "https://github.com/overweave/overweave",
		Maintainer: "Overweave <https://github.com/overweave/overweave>", Vendor: "Overweave",
		Description: "One Ethernet across hosts, without a central store\n" +
			"The daemon connects containers on several hosts, with address allocation, DNS and encryption.",
		MTime: r.time,
	}
	if arch == "arm64" {
		info.Arch = arch
	}
	info.Contents = files.Contents{
		file(r.binary(arch), "/usr/bin/weaver", files.TypeFile, 0o755),
		file("/usr/bin/weaver", "/opt/cni/bin/weaver", files.TypeSymlink, 0o777),
		file("/usr/bin/weaver", "/usr/libexec/netavark/weave", files.TypeSymlink, 0o777),
		file(filepath.Join(r.root, unitFile), "/usr/lib/systemd/system/weaver.service", files.TypeFile, 0o644),
		file(filepath.Join(dir, "weaver.default"), "/etc/default/weaver", files.TypeConfigNoReplace, 0o600),
		// The first file that matches a device applies, so these names sort before the names of netplan and cloud-init.
		file(filepath.Join(r.root, extrasDir, "weaver.network"), "/usr/lib/systemd/network/00-weaver.network", files.TypeFile, 0o644),
		file(filepath.Join(r.root, extrasDir, "weaver.link"), "/usr/lib/systemd/network/00-weaver.link", files.TypeFile, 0o644),
		file(filepath.Join(r.root, extrasDir, "weaver.networkmanager"), "/usr/lib/NetworkManager/conf.d/90-weaver.conf", files.TypeFile, 0o644),
	}
	for _, c := range []struct{ shell, destination, format string }{
		{"bash", "/usr/share/bash-completion/completions/weaver", ""},
		{"fish", "/usr/share/fish/vendor_completions.d/weaver.fish", ""},
		{"zsh", "/usr/share/zsh/vendor-completions/_weaver", "deb"},
		{"zsh", "/usr/share/zsh/site-functions/_weaver", "rpm"},
	} {
		content := file(filepath.Join(r.root, extrasDir, "completion."+c.shell), c.destination, files.TypeFile, 0o644)
		content.Packager = c.format
		info.Contents = append(info.Contents, content)
	}
	info.Scripts = nfpm.Scripts{
		PostInstall: filepath.Join(dir, "postinstall.sh"),
		PreRemove:   filepath.Join(dir, "preremove.sh"),
		PostRemove:  filepath.Join(dir, "postremove.sh"),
	}
	// During an upgrade, RPM deletes the old package's files after the post-install script has run.
	// Older packages own /usr/bin/weave, so the script that creates this link has to run later.
	if format == "rpm" {
		info.RPM.Scripts.PostTrans, info.Scripts.PostInstall = info.Scripts.PostInstall, ""
	}
	return info
}
