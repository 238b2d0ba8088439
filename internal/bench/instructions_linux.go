package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/lab"
)

// runInstructions counts the instructions that forwarding takes on a stock kernel. It can compare the
// result with a record, or write the record.
func runInstructions(ctx context.Context, args []string, out io.Writer) error {
	f := newFlags("instructions")
	only := f.String("only", "", "only these rows and their references, separated by commas: "+strings.Join(namesOf(countedRows()), ", "))
	program := f.String("weaver", "", "the weaver command to measure (default: build the checkout)")
	check := f.String("check", "", "fail if a ratio exceeds its value in this file by more than 5 %")
	save := f.String("record", "", "write the ratios to this file")
	if err := f.Parse(args); err != nil {
		return err
	}

	rows, err := chooseRows(*only)
	if err != nil {
		return err
	}
	if *save != "" && *only != "" {
		return errors.New("instructions: --record needs all rows; omit --only")
	}

	var recorded record
	if *check != "" {
		if recorded, err = readRecord(*check); err != nil {
			return err
		}
	}

	if *program == "" {
		built, remove, err := buildCommand(ctx, "examples/weaver")
		if err != nil {
			return err
		}
		defer remove()
		*program = built
	}

	t, err := countInstructions(ctx, *program, rows)
	if err != nil {
		return err
	}
	if err := printCounts(f, out, t); err != nil {
		return err
	}

	if *check != "" {
		if err := recorded.check(os.Stderr, recordOf(t)); err != nil {
			return err
		}
	}
	if *save != "" {
		return recordOf(t).write(*save)
	}
	return nil
}

// countInstructions boots a counting guest, and measures the rows in it with a weaver command.
func countInstructions(ctx context.Context, program string, rows []countedRow) (*table, error) {
	args, err := counterCommand(program, rows)
	if err != nil {
		return nil, err
	}
	guest, err := lab.CountingGuest(ctx)
	if err != nil {
		return nil, err
	}

	from, to, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer from.Close()

	// Variables such as WEAVE_MTU or GOMAXPROCS would change the result, so the guest inherits only PATH.
	p, err := guest.Start(lab.GuestCommand{Args: args, Env: []string{"PATH=" + os.Getenv("PATH")}, Stdout: to})
	_ = to.Close()
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, p.Kill)
	defer stop()

	t, said := readCounts(from, rows)
	code, err := p.Wait()
	switch {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case err != nil:
		return nil, err
	case code != 0 || len(t.Modes) != len(rows):
		return nil, fmt.Errorf("the guest exited with code %d after %d of %d rows: %s", code, len(t.Modes), len(rows), said)
	}

	t.summarize()
	return t, nil
}

// counterCommand returns the command line that calls runCounter.
func counterCommand(program string, rows []countedRow) ([]string, error) {
	program, err := filepath.Abs(program)
	if err != nil {
		return nil, err
	}
	if _, err := os.Stat(program); err != nil {
		return nil, err
	}

	self, err := os.Executable()
	if err != nil {
		return nil, err
	}

	config, err := json.Marshal(counterConfig{Program: program, Rows: strings.Join(namesOf(rows), ",")})
	return []string{self, childWord, "instructions", string(config), ""}, err
}

// readCounts reads the guest's output until it ends, and shows the progress. It returns the lines that
// are not results as text, because the guest's errors arrive on the same stream.
func readCounts(from io.Reader, rows []countedRow) (t *table, text string) {
	t = &table{CPUs: 1, Rounds: countedRounds, Seconds: countedWindow.Seconds(), figures: countedFigures()}

	lines := bufio.NewScanner(from)
	for lines.Scan() {
		var result rowCounts
		if json.Unmarshal(lines.Bytes(), &result) != nil || len(t.Modes) == len(rows) {
			text += lines.Text() + "\n"
			continue
		}

		row := rows[len(t.Modes)]
		t.Kernel = result.Kernel
		t.Go = result.Go
		t.addMode(row.mode, result.MTU)
		for i, f := range t.Modes[len(t.Modes)-1].Figures {
			f.Rounds = result.Rounds[i]
		}
		fmt.Fprintf(os.Stderr, "%s Counted %s.\n", time.Now().Format(time.TimeOnly), row.name)
	}

	_, _ = io.Copy(io.Discard, from) // after an overlong line, the guest must not block
	return t, strings.TrimSpace(text)
}

// printCounts prints the table in the form that docs/reference/benchmarks.md uses.
func printCounts(f *flags, out io.Writer, t *table) error {
	header := []string{"Row"}
	for _, load := range countedLoads() {
		header = append(header, load.title, "Ratio")
	}

	var rows [][]string
	for _, m := range t.Modes {
		row := []string{fmt.Sprintf("`%s`: %s", m.Mode, m.About)}
		for _, count := range m.Figures {
			ratio := "1"
			if m.Reference != "" {
				ratio = count.ratioCell(true)
			}
			row = append(row, countCell(count.Median), ratio)
		}
		rows = append(rows, row)
	}

	if err := f.reportRows(out, t, header, rows); err != nil || f.json {
		return err
	}
	_, err := fmt.Fprintf(out, "\nThe kernel is Linux %s.\n", t.Kernel)
	return err
}

// countCell formats a count without the digits that do not repeat.
func countCell(count float64) string {
	switch {
	case count < 10:
		return strconv.FormatFloat(count, 'f', 2, 64)
	case count < 1000:
		return strconv.FormatFloat(count, 'f', 1, 64)
	}

	hundreds := int(math.Round(count / 100))
	return fmt.Sprintf("%d,%d00", hundreds/10, hundreds%10)
}
