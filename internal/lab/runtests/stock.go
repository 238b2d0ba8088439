package main

import (
	"context"
	"path/filepath"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/debian"
)

// fetchStockKernel downloads the stock kernel that OVERWEAVE_GUEST names, if any. It needs depmod from
// the toolbox.
func fetchStockKernel(ctx context.Context) error {
	kernel, ok := lab.SelectedKernel()
	if !ok {
		return nil
	}
	toolbox, err := lab.Toolbox()
	if err != nil {
		return err
	}
	return lab.Fetch(ctx, kernel.Name(), nil, func(ctx context.Context, scratch string) (string, error) {
		source, err := debian.Open(ctx, scratch, kernel.Release)
		if err != nil {
			return "", err
		}
		images, err := source.Depends(ctx, "linux-image-amd64", "linux-image-")
		if err != nil {
			return "", err
		}
		set, err := source.Resolve(ctx, nil, images)
		if err != nil {
			return "", err
		}
		dir, err := set.Unpack(ctx, nil)
		if err != nil {
			return "", err
		}
		root := filepath.Join(dir, "root")
		return root, indexModules(ctx, filepath.Join(toolbox, "bin"), root)
	})
}
