package lab

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
)

// LoadModule loads a module into the running kernel. It uses the kernel's own helper, because only that
// program knows where a guest's modules are.
func LoadModule(ctx context.Context, module string) error {
	helper, err := os.ReadFile("/proc/sys/kernel/modprobe")
	if err != nil {
		return fmt.Errorf("load %s: %w", module, err)
	}

	out, err := exec.CommandContext(ctx, strings.TrimSpace(string(helper)), module).CombinedOutput()
	if err != nil {
		return fmt.Errorf("load %s: %w: %s", module, err, out)
	}
	return nil
}
