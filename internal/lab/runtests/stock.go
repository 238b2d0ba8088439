package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/debian"
)

// fetchStockKernel downloads the kernel for qemu, which OVERWEAVE_GUEST may select. It needs depmod from
// the toolbox.
func fetchStockKernel(ctx context.Context) error {
	kernel, ok := lab.SelectedKernel()
	if !ok {
		kernel = lab.DefaultKernel()
	}
	return lab.Fetch(ctx, kernel.Name(), nil, func(ctx context.Context, scratch string) (string, error) {
		root, err := downloadLinux(ctx, scratch, kernel.Release, "linux-image-amd64", "linux-image-")
		if err != nil {
			return "", err
		}
		return root, indexModules(ctx, root)
	})
}

// downloadLinux unpacks the current version of a kernel package below root. That is the dependency of the
// metapackage whose name has the prefix.
func downloadLinux(ctx context.Context, scratch, release, metapackage, prefix string) (root string, err error) {
	source, err := debian.Open(ctx, scratch, release)
	if err != nil {
		return "", err
	}
	current, err := source.Depends(ctx, metapackage, prefix)
	if err != nil {
		return "", err
	}
	set, err := source.Resolve(ctx, nil, current)
	if err != nil {
		return "", err
	}
	dir, err := set.Unpack(ctx, nil)
	return filepath.Join(dir, "root"), err
}

// indexModules runs depmod on the unpacked kernel modules, as installing the package would.
func indexModules(ctx context.Context, root string) error {
	depmod, err := lab.FindTool("depmod")
	if err != nil {
		return err
	}
	versions, err := os.ReadDir(filepath.Join(root, "lib/modules"))
	for _, v := range versions {
		out, err := exec.CommandContext(ctx, depmod, "-b", root, v.Name()).CombinedOutput()
		if err != nil {
			return fmt.Errorf("depmod: %w: %s", err, out)
		}
	}
	return err
}
