package toolbox

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"

	"github.com/overweave/overweave/internal/lab/debian"
)

// A StockKernel is the kernel that a stable release of Debian installs by default. It always comes from
// Debian, because derivatives such as Ubuntu name and split their kernel packages differently.
type StockKernel struct {
	Version string // such as "6.1"
	Release string // Debian's code name
	Arch    Arch   // empty means amd64
}

// StockKernels returns the kernels of Debian 11, 12 and 13 for amd64, and then two kernels for arm64.
func StockKernels() []StockKernel {
	return []StockKernel{oldestKernel(), DefaultKernel(), NewestKernel(), OldestArmKernel(), ArmKernel()}
}

// DefaultKernel returns the kernel that qemu runs unless a test names another kernel.
func DefaultKernel() StockKernel { return StockKernel{Version: "6.1", Release: "bookworm"} }

// NewestKernel returns the kernel of Debian's current stable release.
func NewestKernel() StockKernel { return StockKernel{Version: "6.12", Release: "trixie"} }

// ArmKernel returns the [NewestKernel] for arm64, with 16 kB pages as on a Raspberry Pi 5.
func ArmKernel() StockKernel { return NewestKernel().forArm() }

// OldestArmKernel returns the kernel of Debian 11 for arm64. It has 4 kB pages, and refuses the XFRM requests of
// 32-bit programs, which the [ArmKernel] accepts.
func OldestArmKernel() StockKernel { return oldestKernel().forArm() }

func oldestKernel() StockKernel { return StockKernel{Version: "5.10", Release: "bullseye"} }

func (k StockKernel) forArm() StockKernel {
	k.Arch = ARM64
	return k
}

// armPrograms are the packages that the tool of an arm64 kernel has in "usr", because its guest cannot run this
// machine's programs.
var armPrograms = []string{"dash", "coreutils", "kmod", "nftables"}

// metapackage returns the package that depends on the kernel's package, whose name changes with each update.
func (k StockKernel) metapackage() string {
	switch {
	case k == ArmKernel():
		return "linux-image-arm64-16k"
	case k.Arch == ARM64:
		return "linux-image-arm64"
	}
	return "linux-image-amd64"
}

// Name returns the name of the kernel's tool, such as "linux-6.1" or "linux-6.12-arm64".
func (k StockKernel) Name() string {
	if k.Arch == "" {
		return "linux-" + k.Version
	}
	return "linux-" + k.Version + "-" + string(k.Arch)
}

// Tool returns a tool with the kernel in "boot", and its modules in "lib/modules".
func (k StockKernel) Tool() Tool {
	tool := Tool{name: k.Name(), version: k.Release, build: k.download}
	if k.hasSecurityUpdates() {
		tool.recipe = "with security updates"
	}
	if k.Arch == ARM64 {
		tool.recipe += fmt.Sprint(armPrograms)
	}
	return tool
}

// hasSecurityUpdates reports whether the kernel comes from the security archive, as on a maintained host. The
// kernel of a point release can be months older, and Linux 6.12.114 to 6.12.120 cannot use GSO with the ESP offload.
// The older releases stand for hosts that are not up to date.
func (k StockKernel) hasSecurityUpdates() bool { return k.Release == NewestKernel().Release }

func (k StockKernel) download(ctx context.Context, scratch string) (string, error) {
	if err := Qemu().Fetch(ctx); err != nil {
		return "", err
	}

	var programs []string
	if k.Arch == ARM64 {
		programs = armPrograms
	}

	source, err := debian.OpenFor(ctx, scratch, k.Release, string(k.Arch))
	if err == nil && k.hasSecurityUpdates() {
		err = source.AddSecurityUpdates(ctx, k.Release)
	}
	if err != nil {
		return "", err
	}
	current, err := source.Depends(ctx, k.metapackage(), "linux-image-")
	if err != nil {
		return "", err
	}
	set, err := source.Resolve(ctx, programs, current)
	if err != nil {
		return "", err
	}
	dir, err := set.Unpack(ctx, nil)
	if err != nil {
		return "", err
	}

	root := filepath.Join(dir, "root")
	return root, indexModules(ctx, root)
}

// indexModules runs depmod on unpacked kernel modules, as installing their package would.
func indexModules(ctx context.Context, root string) error {
	depmod, err := FindProgram("depmod")
	if err != nil {
		return err
	}
	versions, err := os.ReadDir(filepath.Join(root, "lib/modules"))
	if err != nil {
		return err
	}

	for _, v := range versions {
		if err := run(ctx, root, nil, depmod, "-b", root, v.Name()); err != nil {
			return err
		}
	}
	return nil
}

var (
	//go:embed uml.config
	umlConfig string
	//go:embed uml.sh
	umlScript string
)

// UML has User Mode Linux as the program "linux". It is built from the source of Debian's newest stable kernel.
// Debian's own build lacks the nftables families for IP, so it cannot run the data path suite.
func UML() Tool {
	return Tool{name: "uml", version: NewestKernel().Version, recipe: umlConfig + umlScript, build: buildUML}
}

func buildUML(ctx context.Context, scratch string) (string, error) {
	if runtime.GOARCH != "amd64" {
		return "", fmt.Errorf("the kernel requires amd64: %w", errors.ErrUnsupported)
	}
	if _, err := exec.LookPath("gcc"); err != nil {
		return "", err
	}

	// These are the programs that the build needs besides gcc and make.
	tools, err := debian.Packages{
		Whole:    []string{"bc", "bison", "flex", "m4", "xz-utils"},
		Bare:     []string{"bison", "m4"}, // even if they are installed, because uml.sh names their files
		Programs: []string{"usr/bin/*"},
	}.Download(ctx, filepath.Join(scratch, "tools"))
	if err != nil {
		return "", err
	}

	kernel := NewestKernel()
	source, err := debian.Packages{
		Release: kernel.Release,
		Bare:    []string{"linux-source-" + kernel.Version},
	}.Download(ctx, filepath.Join(scratch, "source"))
	if err != nil {
		return "", err
	}

	if err := os.WriteFile(filepath.Join(scratch, "options"), []byte(umlConfig), 0o644); err != nil {
		return "", err
	}

	// The build must not obey the user's KBUILD_OUTPUT or CROSS_COMPILE, nor our MAKEFLAGS.
	env := []string{"PATH=" + os.Getenv("PATH"), "TMPDIR=" + scratch}
	fmt.Println("building User Mode Linux for tests; this takes about six minutes on two cores, once")
	if err := run(ctx, scratch, env, "sh", "-c", umlScript, "uml.sh", filepath.Join(source, "root"), tools); err != nil {
		return "", err
	}

	bin := filepath.Join(scratch, "result", "bin")
	if err := os.MkdirAll(bin, 0o755); err != nil {
		return "", err
	}
	return filepath.Dir(bin), os.Rename(filepath.Join(scratch, "linux/vmlinux"), filepath.Join(bin, "linux"))
}
