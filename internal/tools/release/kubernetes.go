package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
)

// kubernetes writes the add-on's manifest and Helm chart. The released binary generates both from
// one template, so they cannot differ from the output of "weaver cluster manifest".
//
// The manifest names a Secret, and its pods do not start until that exists. The chart names none,
// because it can refuse to render and explain what is missing.
func (r *release) kubernetes() error {
	for name, flags := range map[string][]string{
		"weaver-kubernetes.yaml": {"--password-secret", "weave-passwd"},
		"weaver-chart.tgz":       {"--helm-chart"},
	} {
		cmd := exec.Command(r.binary(runtime.GOARCH), append([]string{"cluster", "manifest", "--image", "overweave/weaver:" + r.version}, flags...)...)
		cmd.Stderr = os.Stderr
		out, err := cmd.Output()
		if err != nil {
			return fmt.Errorf("generate %s: %w", name, err)
		}
		if err := os.WriteFile(filepath.Join(r.dir, name), out, 0o644); err != nil {
			return err
		}
	}
	return nil
}
