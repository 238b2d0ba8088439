// Package stats measures processes, and prints the figures of measurements.
package stats

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"
)

// Median returns the middle of the values, of an even number the mean of the two in the middle; 0 if there are none.
func Median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	s := slices.Sorted(slices.Values(values))
	return (s[(len(s)-1)/2] + s[len(s)/2]) / 2
}

// MedianInterval returns two of the values that enclose the true median with a confidence of at least 95 %,
// whatever the distribution is. enough is false if there are fewer than six values, which do not allow that.
func MedianInterval(values []float64) (low, high float64, enough bool) {
	n := len(values)

	// Each value is below the true median with a probability of 1/2, so their number is binomial.
	// The interval omits as many values at each end as that distribution allows.
	const errorOnEachSide = 0.025
	omitted := -1
	exactly := math.Pow(0.5, float64(n))
	for atMost := exactly; atMost <= errorOnEachSide && omitted < n/2-1; atMost += exactly {
		omitted++
		exactly *= float64(n-omitted) / float64(omitted+1)
	}
	if omitted < 0 {
		return 0, 0, false
	}

	sorted := slices.Sorted(slices.Values(values))
	return sorted[omitted], sorted[n-1-omitted], true
}

// PrintTable prints rows as Markdown, for a README as well as for a terminal. The first column is text, the others are figures.
func PrintTable(out io.Writer, header []string, rows [][]string) error {
	width := make([]int, len(header))
	for _, row := range append([][]string{header}, rows...) {
		for i, cell := range row {
			width[i] = max(width[i], utf8.RuneCountInString(cell))
		}
	}
	rule := make([]string, len(header))
	for i := range rule {
		rule[i] = strings.Repeat("-", max(3, width[i]))
		if i > 0 {
			rule[i] = rule[i][1:] + ":"
		}
	}
	for _, row := range append([][]string{header, rule}, rows...) {
		for i, cell := range row {
			pad := strings.Repeat(" ", max(0, max(3, width[i])-utf8.RuneCountInString(cell)))
			if i == 0 {
				cell += pad
			} else {
				cell = pad + cell
			}
			if _, err := fmt.Fprintf(out, "| %s ", cell); err != nil {
				return err
			}
		}
		if _, err := fmt.Fprintln(out, "|"); err != nil {
			return err
		}
	}
	return nil
}

// MemoryMiB returns a line of the memory account that the system keeps of a process, such as VmRSS.
func MemoryMiB(pid int, line string) (float64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, err
	}
	for l := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(l, line+":"); ok && len(strings.Fields(rest)) > 0 {
			kib, err := strconv.ParseFloat(strings.Fields(rest)[0], 64)
			return kib / 1024, err
		}
	}
	return 0, fmt.Errorf("process %d: no %s", pid, line)
}

// Profile starts a CPU profile, if a file is given for it.
func Profile(path string) (stop func() error, err error) {
	if path == "" {
		return func() error { return nil }, nil
	}
	f, err := os.Create(path)
	if err != nil {
		return nil, err
	}
	if err := pprof.StartCPUProfile(f); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return func() error {
		pprof.StopCPUProfile()
		return f.Close()
	}, nil
}

// CPUTime returns what the process has used so far, in user and system mode.
func CPUTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
