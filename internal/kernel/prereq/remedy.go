package prereq

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
)

// missing describes a requirement that does not work in the running kernel.
func (h *host) missing(r Requirement) *Finding {
	d := requirements[r]
	f := &Finding{Requirement: r}
	module := "the kernel module " + d.module
	otherKernel := "use a kernel that is built with " + d.option

	switch e := h.examine(r); {
	case e == tooOld:
		f.Cause = "the kernel is older than " + d.since.String()
		f.Remedy = "upgrade the kernel"

	case e == noEvidence && !h.mayLoad(d) && d.otherwise != "":
		f.Cause = r.String() + " does not work"
		f.Remedy = d.otherwise + ", or " + otherKernel

	case e == notBuilt, e == noEvidence && !h.mayLoad(d):
		f.Cause = "the kernel was built without " + d.option
		if d.module != "" {
			f.Cause += " (" + d.module + ")"
		}
		f.Remedy = "no module can add it, so use a kernel with that option"

	case e == inKernel && d.option == "":
		f.Cause = "the kernel lacks a feature of " + d.since.String()
		f.Remedy = "use another kernel"

	case e == inKernel:
		f.Cause = fmt.Sprintf("the kernel has %s, but it does not work", r)
		f.Remedy = cmp.Or(d.otherwise, "look for the cause in the kernel's log, or "+otherKernel)

	case e == installed:
		f.Cause = module + " is not loaded"
		f.Command = "modprobe " + d.module
		f.Remedy = "run `" + f.Command + "`"

	case e == blocked:
		file := h.blocker(d, h.moduleFiles(d.module))
		f.Cause = fmt.Sprintf("/%s forbids loading %s", file, module)
		f.Remedy = "remove the line for the module from that file"
		if file == modulesDisabled {
			f.Remedy = "list the module in /etc/modules-load.d, and reboot"
		}

	case e == notInstalled:
		f.Cause = module + " is not installed"
		f.Command = h.installCommand()
		f.Remedy = h.installAdvice()

	case e == removed:
		f.Cause = fmt.Sprintf("%s cannot be loaded, because /%s is gone", module, h.moduleDir())
		f.Remedy = "if the kernel was upgraded, reboot"

	default:
		f.Cause = module + " is not loaded, and this process cannot see the host's modules"
		f.Remedy = fmt.Sprintf("if modinfo finds %s on the host, load it there; otherwise %s", d.module, h.installAdvice())
		if d.otherwise != "" {
			f.Remedy += "; if it is built in, " + d.otherwise
		}
	}
	return f
}

// mayLoad reports whether a module could provide a requirement.
func (h *host) mayLoad(d requirement) bool { return d.module != "" && h.exists("proc/modules") }

// redHatRelease matches the standard kernels of RHEL, its rebuilds and Fedora, such as
// 6.12.0-55.9.1.el10_0.x86_64. Variants such as Oracle's UEK have packages with other names.
var redHatRelease = regexp.MustCompile(`^[\w.-]+\.(el|fc)\d+(_\d+)*\.(x86_64|aarch64|ppc64le|s390x)(_v2)?$`)

// ubuntuRelease matches releases such as 6.8.0-45-generic.
var ubuntuRelease = regexp.MustCompile(`^[\d.]+-\d+-[a-z\d-]+$`)

// installCommand returns the command that installs the modules which a distribution packages separately,
// or "". It identifies the distribution by the kernel, because /etc/os-release may belong to a container.
//
// The package name includes the release. Otherwise the package manager would install the modules of
// the newest kernel, which the running kernel cannot load.
func (h *host) installCommand() string {
	switch {
	case redHatRelease.MatchString(h.release):
		return "dnf install kernel-modules-extra-" + h.release
	case ubuntuRelease.MatchString(h.release) && strings.Contains(h.read("proc/version"), "-Ubuntu "):
		return "apt install linux-modules-extra-" + h.release
	}
	return ""
}

func (h *host) installAdvice() string {
	if command := h.installCommand(); command != "" {
		return "run `" + command + "`"
	}
	return "install the package that has the module for Linux " + h.release + ", or use another kernel"
}
