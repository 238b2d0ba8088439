// Command report runs the tests of the ordinary days, and prints their figures in one table.
//
//	report [-simulated] COMMAND [ARGUMENT...]
//
// The command must run the tests without Go's test cache. Report fails if the command or a case fails,
// or if a story has no result.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"

	"github.com/overweave/overweave/internal/rig/ordinary"
)

func main() {
	simulated := flag.Bool("simulated", false, "omit the stories that need real hosts")
	flag.Parse()

	stories := ordinary.Stories()
	if *simulated {
		stories = slices.DeleteFunc(stories, ordinary.Story.NeedsRealHosts)
	}

	// The terminal also interrupts the command. Wait for it to exit, and then remove the results.
	signal.Notify(make(chan os.Signal, 1), os.Interrupt)

	if err := run(flag.Args(), stories); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(command []string, stories []ordinary.Story) error {
	if len(command) == 0 {
		return errors.New("usage: report [-simulated] COMMAND [ARGUMENT...]")
	}

	dir, err := os.MkdirTemp("", "stories")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	tests := exec.Command(command[0], command[1:]...)
	tests.Env = append(os.Environ(), ordinary.ResultsVariable+"="+dir)
	tests.Stdout = os.Stdout
	tests.Stderr = os.Stderr
	testErr := tests.Run()

	// The table is most useful after a failure.
	fmt.Println()
	return errors.Join(ordinary.Report(os.Stdout, dir, stories), testErr)
}
