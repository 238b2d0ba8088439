// Command guestexec runs a test binary in the guest that OVERWEAVE_GUEST names. It is a program for the flag -exec of
// `go test`, for tests that were compiled for another architecture; see `make test-arm`.
//
// The binary is also the guest's init process, so its TestMain must call labtest.Enter.
package main

import (
	"fmt"
	"os"

	"github.com/overweave/overweave/internal/lab"
)

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: guestexec PROGRAM [ARGUMENT...]")
		os.Exit(2)
	}

	code, err := run(os.Args[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(code)
}

func run(args []string) (code int, err error) {
	guests, err := lab.Guests()
	if err != nil {
		return 0, err
	}
	return guests[0].Run(args)
}
