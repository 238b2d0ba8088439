package install

import (
	"context"
	"embed"
	"fmt"
	"os/exec"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/internal/format/textfile"
)

// extraFiles are shared with the packages, which install them below /usr.
//
//go:embed files
var extraFiles embed.FS

// extraMark is the last line of an extra. A file without it belongs to the administrator.
const extraMark = `# Written by "weaver install", which replaces this file. Delete this line to keep your changes.` + "\n"

// An extra is a file that adapts another program to the daemon.
type extra struct {
	source string // in extraFiles
	path   string
	reader string   // the program that reads the file; if it is not installed, neither is the file
	unit   string   // the service of that program, if it must be told about the file
	reload []string // the command that tells it
}

// The first file that matches a device applies, so the names for systemd sort before the names of netplan
// and cloud-init. "systemctl reload NetworkManager" would interrupt name resolution, unlike nmcli.
//
// systemd-networkd is never reloaded. It would reconfigure each device whose file has a new timestamp, and
// remove the addresses and routes of other programs from it. With netplan that includes the uplink,
// because "systemctl daemon-reload" writes netplan's files again.
var allExtras = []extra{
	{
		source: "weaver.link",
		path:   "/etc/systemd/network/00-weaver.link",
		reader: "systemctl",
	},
	{
		source: "weaver.network",
		path:   "/etc/systemd/network/00-weaver.network",
		reader: "systemctl",
	},
	{
		source: "weaver.networkmanager",
		path:   "/etc/NetworkManager/conf.d/90-weaver.conf",
		reader: "nmcli",
		unit:   "NetworkManager.service",
		reload: []string{"nmcli", "general", "reload", "conf"},
	},
	{
		source: "completion.bash",
		path:   "/usr/local/share/bash-completion/completions/weaver",
		reader: "bash",
	},
	{
		source: "completion.fish",
		path:   "/usr/local/share/fish/vendor_completions.d/weaver.fish",
		reader: "fish",
	},
	{
		source: "completion.zsh",
		path:   "/usr/local/share/zsh/site-functions/_weaver",
		reader: "zsh",
	},
}

// extras returns the extras for the service's executable. If the package is installed, it returns
// their removal, because they would hide the package's files.
func extras(program string) (files []File) {
	if exists(packagedUnit) {
		return ownExtras()
	}

	for _, e := range allExtras {
		if _, err := exec.LookPath(e.reader); err != nil {
			continue
		}
		if exists(e.path) && !e.isOurs() {
			continue
		}
		files = append(files, File{Path: e.path, Content: e.text(program), Mode: 0o644, optional: true})
	}
	return files
}

// ownExtras returns the removal of the extras that are installed.
func ownExtras() (files []File) {
	for _, e := range allExtras {
		if e.isOurs() {
			files = append(files, File{Path: e.path})
		}
	}
	return files
}

func (e extra) isOurs() bool {
	text, _ := textfile.ReadRegular(e.path, maxUnit) // a file that cannot be read is not ours
	return strings.Contains(string(text), extraMark)
}

func (e extra) text(program string) []byte {
	text, _ := extraFiles.ReadFile("files/" + e.source) // it is embedded

	// All three shells read this form of quoting in the same way.
	quoted := "'" + strings.ReplaceAll(program, "'", `'\''`) + "'"

	return []byte(strings.ReplaceAll(string(text), systemdunit.PackagedProgram, quoted) + extraMark)
}

// reloadManagers runs the reload commands of the extras that have been created or removed.
func reloadManagers(ctx context.Context, paths []string) (errs []error) {
	for _, e := range allExtras {
		if e.unit == "" || !slices.Contains(paths, e.path) {
			continue
		}
		if state, _ := systemdunit.Show(ctx, e.unit); !state.Running {
			continue
		}

		if err := exec.CommandContext(ctx, e.reload[0], e.reload[1:]...).Run(); err != nil {
			errs = append(errs, fmt.Errorf("%s has not read %s: %s: %w", e.unit, e.path, strings.Join(e.reload, " "), err))
		}
	}
	return errs
}
