package core

import (
	"os"
	"runtime"
)

// ShareCPUs leaves half of the CPUs to containers, unless GOMAXPROCS is set. Call it once, in main.
//
// The frames of one flow keep only one CPU busy, and with more the runtime wakes threads that find no
// work: on two cores, that slows a TCP stream between hosts by 8%.
func ShareCPUs() {
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS((runtime.GOMAXPROCS(0) + 1) / 2)
	}
}
