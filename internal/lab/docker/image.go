package docker

import (
	"archive/tar"
	"bytes"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// Image is the name of a BusyBox image that is loaded into every engine.
const Image = "busybox"

// load creates the image unless the engine has it.
func (h *Host) load(ctx context.Context) error {
	if h.Command(ctx, "docker", "image", "inspect", Image).Run() == nil {
		return nil
	}
	files, err := h.Busybox(ctx)
	if err != nil {
		return fmt.Errorf("image for tests: %w", err)
	}
	load := h.Command(ctx, "docker", "import", "--change", `CMD ["sh"]`, "-", Image)
	load.Stdin = bytes.NewReader(files)
	if out, err := load.CombinedOutput(); err != nil {
		return fmt.Errorf("image for tests: %w: %s", err, out)
	}
	return nil
}

// Busybox returns the files of an image with busybox and links for its programs, as a tar archive.
func (h *Host) Busybox(ctx context.Context) ([]byte, error) { return busybox(ctx, h.Command) }

func busybox(ctx context.Context, command func(context.Context, string, ...string) *lab.Cmd) ([]byte, error) {
	path, err := toolbox.Docker20().Path("root/bin/busybox")
	if err != nil {
		return nil, err
	}
	program, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	names, err := command(ctx, path, "--list").Output()
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	add := func(header tar.Header, content []byte) {
		header.Size = int64(len(content))
		if err == nil {
			err = w.WriteHeader(&header)
		}
		if err == nil {
			_, err = w.Write(content)
		}
	}
	for _, dir := range []string{"bin/", "etc/", "tmp/"} {
		add(tar.Header{Typeflag: tar.TypeDir, Name: dir, Mode: 0o755}, nil)
	}
	add(tar.Header{Typeflag: tar.TypeReg, Name: "bin/busybox", Mode: 0o755}, program)
	add(tar.Header{Typeflag: tar.TypeReg, Name: "etc/passwd", Mode: 0o644}, []byte("root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n"))
	for _, name := range strings.Fields(string(names)) {
		if name != "busybox" {
			add(tar.Header{Typeflag: tar.TypeSymlink, Name: "bin/" + name, Linkname: "busybox", Mode: 0o777}, nil)
		}
	}
	if err != nil {
		return nil, err
	}
	err = w.Close()
	return out.Bytes(), err
}
