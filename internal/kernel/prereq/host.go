package prereq

import (
	"compress/gzip"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"time"
)

// A host reads the files that describe the running kernel.
type host struct {
	root      fs.FS
	container bool // the files below /lib and /etc may not be the host's

	release string // as in "uname -r"
	version version
	config  func() string // the kernel's configuration, or "" if it cannot be read
}

func thisHost() *host {
	// The kernel gives the initial PID namespace a fixed number (PROC_PID_INIT_INO).
	pids, _ := os.Readlink("/proc/self/ns/pid")
	return newHost(os.DirFS("/"), pids != "pid:[4026531836]")
}

func newHost(root fs.FS, container bool) *host {
	h := &host{root: root, container: container}
	h.release = strings.TrimSpace(h.read("proc/sys/kernel/osrelease"))
	_, _ = fmt.Sscanf(h.release, "%d.%d", &h.version.major, &h.version.minor) // zero counts as old
	h.config = sync.OnceValue(h.readConfig)
	return h
}

// LinuxAtLeast reports whether the running kernel has at least the given version. It is for behaviour
// that cannot be probed, and reports false if the version is unknown.
func LinuxAtLeast(major, minor int) bool {
	return !newHost(os.DirFS("/"), false).version.before(version{major, minor})
}

// evidence is the state of a requirement according to the kernel's files.
type evidence uint8

const (
	noEvidence   evidence = iota
	tooOld                // the kernel's version precedes the requirement
	notBuilt              // the kernel was built without the option
	inKernel              // the code is built in, or its module is loaded
	installed             // modprobe can load the module
	blocked               // the module is installed, but the administrator forbids loading it
	notInstalled          // the kernel's module directory lacks the module
	removed               // there are only module directories of other kernels
)

// examine looks a requirement up in the kernel's files.
func (h *host) examine(r Requirement) evidence {
	d := requirements[r]
	switch {
	case h.version.before(d.since):
		return tooOld
	case d.option == "":
		return inKernel
	case d.module != "" && h.hasModule(d.module):
		return inKernel
	}

	if files := h.moduleFiles(d.module); len(files) > 0 {
		if h.blocker(d, files) != "" {
			return blocked
		}
		return installed
	}

	if e := h.examineConfig(d); e != noEvidence || d.module == "" {
		return e
	}

	switch {
	case h.exists(h.moduleDir() + "/modules.dep"):
		return notInstalled
	case !h.container && h.hasOtherKernel():
		return removed
	}
	return noEvidence
}

// examineConfig returns noEvidence if the configuration cannot be read, or if it builds a module.
func (h *host) examineConfig(d requirement) evidence {
	config := h.config()
	modular := strings.Contains(config, "\n"+d.option+"=m")

	switch {
	case config == "":
		return noEvidence
	case strings.Contains(config, "\n"+d.option+"=y"):
		return inKernel
	case modular && d.module == "": // the option adds to the module of its parent
		return inKernel
	case modular:
		return noEvidence
	case d.optional:
		return inKernel
	case d.merged && !strings.Contains(config, "# "+d.option+" is not set"):
		return inKernel
	}
	return notBuilt
}

func (h *host) readConfig() string {
	if compressed, err := gzip.NewReader(strings.NewReader(h.read("proc/config.gz"))); err == nil {
		if config, err := io.ReadAll(compressed); err == nil {
			return string(config)
		}
	}

	if config := h.read("boot/config-" + h.release); config != "" {
		return config
	}
	return h.read(h.moduleDir() + "/config")
}

func (h *host) moduleDir() string { return "lib/modules/" + h.release }

// hasModule reports whether a module is loaded or built in. /sys/module omits most built-in modules.
func (h *host) hasModule(module string) bool {
	if h.exists("sys/module/" + module) {
		return true
	}
	return strings.Contains(h.read(h.moduleDir()+"/modules.builtin"), "/"+module+".ko")
}

// awaitModule waits while a module is being initialized, and reports whether it has been loaded.
func (h *host) awaitModule(module string) bool {
	const patience, interval = 2 * time.Second, 10 * time.Millisecond
	state := func() string { return strings.TrimSpace(h.read("sys/module/" + module + "/initstate")) }

	for end := time.Now().Add(patience); state() == "coming" && time.Now().Before(end); {
		time.Sleep(interval)
	}
	return state() == "live"
}

// moduleFiles returns the files of an installed module and its dependencies, or nil.
func (h *host) moduleFiles(module string) []string {
	if module == "" {
		return nil
	}

	for line := range strings.Lines(h.read(h.moduleDir() + "/modules.dep")) {
		file, dependencies, _ := strings.Cut(line, ":")
		if moduleName(file) != module {
			continue
		}
		// The index is outdated if a package was removed without running depmod.
		if h.exists(path.Join(h.moduleDir(), file)) {
			return append(strings.Fields(dependencies), file)
		}
	}
	return nil
}

// moduleName returns the name of the module in a file: nf_tables for dir/nf-tables.ko.xz.
func moduleName(file string) string {
	name, _, _ := strings.Cut(path.Base(file), ".ko")
	return strings.ReplaceAll(name, "-", "_")
}

// hasOtherKernel reports whether the modules of any kernel are installed.
func (h *host) hasOtherKernel() bool {
	indexes, _ := fs.Glob(h.root, "lib/modules/*/modules.dep") // the pattern is valid
	return len(indexes) > 0
}

const modulesDisabled = "proc/sys/kernel/modules_disabled"

// blocker returns the file that keeps the kernel from loading a requirement's module, or "". files are the
// module and its dependencies.
func (h *host) blocker(d requirement, files []string) string {
	if strings.TrimSpace(h.read(modulesDisabled)) == "1" {
		return modulesDisabled
	}

	for _, dir := range []string{"etc", "run", "lib"} {
		configs, _ := fs.Glob(h.root, dir+"/modprobe.d/*.conf") // the pattern is valid
		for _, config := range configs {
			disabled, blacklisted := parseModprobe(h.read(config))
			if slices.ContainsFunc(files, func(file string) bool { return disabled[moduleName(file)] }) {
				return config
			}

			// A blacklist stops only requests for an alias, which is how the kernel asks for most modules.
			if blacklisted[d.module] && d.loaders == nil {
				return config
			}
		}
	}
	return ""
}

// parseModprobe returns the modules that a file in modprobe.d lists in lines such as "install esp4 /bin/false",
// and in lines such as "blacklist esp4".
func parseModprobe(config string) (disabled, blacklisted map[string]bool) {
	disabled = map[string]bool{}
	blacklisted = map[string]bool{}

	for line := range strings.Lines(config) {
		switch words := strings.Fields(line); {
		case len(words) >= 2 && words[0] == "blacklist":
			blacklisted[moduleName(words[1])] = true
		case len(words) >= 3 && words[0] == "install":
			command := path.Base(words[2])
			disabled[moduleName(words[1])] = command == "false" || command == "true"
		}
	}
	return disabled, blacklisted
}

// hasLoaders reports whether the modules are present through which a requirement's module is loaded.
func (h *host) hasLoaders(d requirement) bool {
	isMissing := func(module string) bool { return !h.hasModule(module) && h.moduleFiles(module) == nil }
	return !slices.ContainsFunc(d.loaders, isMissing)
}

// read returns the contents of a file, or "" if it cannot be read.
func (h *host) read(name string) string {
	data, _ := fs.ReadFile(h.root, name)
	return string(data)
}

func (h *host) exists(name string) bool {
	_, err := fs.Stat(h.root, name)
	return err == nil
}
