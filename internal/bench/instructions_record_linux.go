package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"slices"
)

// allowedGrowth is the share by which a count may grow. Runs differ by less than half of it.
const allowedGrowth = 0.05

// A record holds, by row and load, the ratio of each row with daemons to its reference. Unlike the
// counts themselves, the ratios hardly change when Debian updates its kernel.
type record map[string]map[string]float64

// recordOf returns the record of a table of counts.
func recordOf(t *table) record {
	r := record{}
	for _, m := range t.Modes {
		ours := slices.ContainsFunc(countedRows(), func(row countedRow) bool { return row.name == m.Mode && row.weaverMode != "" })
		if !ours {
			continue
		}

		r[m.Mode] = map[string]float64{}
		for _, f := range m.Figures {
			r[m.Mode][f.Name] = math.Round(f.Ratio*1000) / 1000
		}
	}
	return r
}

func readRecord(file string) (r record, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}

	if err := json.Unmarshal(text, &r); err != nil {
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	return r, nil
}

func (r record) write(file string) error {
	text, err := json.MarshalIndent(r, "", "\t")
	if err != nil {
		return err
	}
	return os.WriteFile(file, append(text, '\n'), 0o666)
}

// check returns an error that lists the measured ratios that have grown by more than allowedGrowth, or that
// r lacks. It prints a note for each ratio that has shrunk as much, because r does not protect that gain.
func (r record) check(notes io.Writer, measured record) error {
	var errs []error
	for _, row := range slices.Sorted(maps.Keys(measured)) {
		for _, load := range slices.Sorted(maps.Keys(measured[row])) {
			now := measured[row][load]
			then := r[row][load]

			switch {
			case then <= 0:
				errs = append(errs, fmt.Errorf("%s, %s: the record has no ratio", row, load))
			case now > then*(1+allowedGrowth):
				errs = append(errs, fmt.Errorf("%s, %s: the ratio has grown by %.1f %%, from %.3f to %.3f", row, load, 100*(now/then-1), then, now))
			case now < then*(1-allowedGrowth):
				fmt.Fprintf(notes, "%s, %s: the ratio has shrunk from %.3f to %.3f; `make record-instructions` protects the gain\n", row, load, then, now)
			}
		}
	}

	if len(errs) == 0 {
		return nil
	}
	return fmt.Errorf("%w\nif the change is intended, run `make record-instructions`", errors.Join(errs...))
}
