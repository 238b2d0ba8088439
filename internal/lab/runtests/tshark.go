package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/debian"
)

// tshark is the program and the Debian package with which tests decode IPFIX. It has a directory of its
// own in the toolbox, so that adding it does not replace the files of running guests.
const tshark = "tshark"

func lacksTshark() bool {
	_, err := lab.FindTool(tshark)
	return err != nil
}

// addTshark downloads tshark to the toolbox.
func addTshark(ctx context.Context, work, toolbox string) error {
	source, err := debian.Open(ctx, filepath.Join(work, "tshark-packages"))
	if err != nil {
		return err
	}
	set, err := source.Resolve(ctx, []string{tshark}, nil)
	if err != nil {
		return err
	}
	fmt.Printf("downloading %d MB for tests: %s; nothing is installed\n", set.Bytes/1e6, tshark)
	unpacked, target := filepath.Join(work, tshark), filepath.Join(toolbox, tshark)
	root := filepath.Join(unpacked, "root")
	if err := set.Unpack(ctx, root); err != nil {
		return err
	}
	if err := debian.Wrap(filepath.Join(unpacked, "bin"), root, []string{"usr/bin/tshark"}); err != nil {
		return err
	}
	if err := errors.Join(os.RemoveAll(target), os.MkdirAll(filepath.Join(toolbox, "bin"), 0o755), os.Rename(unpacked, target)); err != nil {
		return err
	}
	const forward = "#!/bin/sh\nexec \"${0%/*}/../tshark/bin/tshark\" \"$@\"\n"
	return os.WriteFile(filepath.Join(toolbox, "bin", tshark), []byte(forward), 0o755)
}
