//go:build linux

package readme

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"go/format"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// limit is how long two programs may take on a machine that is busy otherwise.
const limit = 2 * time.Minute

// pages have the examples.
var pages = []string{"README.md", "docs/guides/sdk.md", "docs/guides/mesh.md"}

// marker is the line of a program in testdata that the example replaces.
const marker = "\t// readme_test.go inserts the example from the documentation here.\n"

// examples are the Go blocks of the pages, in order, apart from the complete files, which are in guideFiles.
// Each is put into the program testdata/NAME.go, in place of the marker.
var examples = []struct {
	name string
	runs int // of both programs
	// check checks one line of the output of each program.
	check func(t *testing.T, out [2]string)
}{
	{"state", 1, func(t *testing.T, out [2]string) {
		require.Contains(t, out[0], "hello from host2")
		require.Contains(t, out[1], "hello from host1")
	}},
	// This example needs root, so it is only compiled. The tests of examples/containers run the same calls.
	{"node", 0, nil},
	{"ipam", 100, func(t *testing.T, out [2]string) {
		require.Regexp(t, `^10\.(3[2-9]|4[0-7])\.\d+\.\d+/12$`, out[0])
		require.Regexp(t, `^10\.(3[2-9]|4[0-7])\.\d+\.\d+/12$`, out[1])
		require.NotEqual(t, out[0], out[1])
	}},
	{"dns", 1, func(t *testing.T, out [2]string) {
		require.Equal(t, [2]string{"host2 is 10.32.0.2", "host1 is 10.32.0.1"}, out)
	}},
	{"frames", 1, func(t *testing.T, out [2]string) {
		require.Equal(t, [2]string{"hello from host2", "hello from host1"}, out)
	}},
	{"presence", 1, func(t *testing.T, out [2]string) {
		require.Equal(t, [2]string{"02:00:00:00:00:02 is present", "02:00:00:00:00:01 is present"}, out)
	}},
	{"conn", 1, func(t *testing.T, out [2]string) {
		require.Equal(t, [2]string{"hello from host2", "hello from host1"}, out)
	}},
	{"crypto", 1, func(t *testing.T, out [2]string) {
		require.Equal(t, [2]string{"hello from host2", "hello from host1"}, out)
	}},
	{"metrics", 1, func(t *testing.T, out [2]string) {
		require.Regexp(t, `^mesh_channels_sent_bytes_total\{channel="services"\} \d+$`, out[0])
	}},
	{"leave", 1, func(t *testing.T, out [2]string) {
		require.Equal(t, [2]string{"2 peers", "2 peers"}, out)
	}},
	{"members", 1, func(t *testing.T, out [2]string) {
		require.Regexp(t, `^join \[.*:6783\] hello from host2`, out[0])
		require.Regexp(t, `^join \[.*:6783\] hello from host1`, out[1])
	}},
	{"topic", 1, func(t *testing.T, out [2]string) {
		require.Equal(t, [2]string{"hello from host2", "hello from host1"}, out)
	}},
	{"map", 1, func(t *testing.T, out [2]string) {
		require.Equal(t, [2]string{"hello from host2", "hello from host1"}, out)
	}},
	{"stream", 1, func(t *testing.T, out [2]string) {
		require.Equal(t, [2]string{"hello from host2", "hello from host1"}, out)
	}},
	{"call", 1, func(t *testing.T, out [2]string) {
		require.Equal(t, [2]string{"hello from host2", "hello from host1"}, out)
	}},
}

// TestReadme builds two programs of each example, runs them as two processes that reach each other, and checks what they print.
// Linking them all takes long, so the quick tier takes only the first example.
func TestReadme(t *testing.T) {
	n := labtest.Size(t, 1, len(examples))
	bin := build(t, loopback(), n)
	for _, e := range examples[:n] {
		t.Run(e.name, func(t *testing.T) {
			for range e.runs {
				e.check(t, run(t, filepath.Join(bin, e.name+"1"), filepath.Join(bin, e.name+"2")))
			}
		})
	}
}

// guideFiles names the complete files that each guide tells the reader to save, in order.
var guideFiles = map[string][]string{
	"docs/guides/sdk.md":  {"greeter/main.go", "greeter/main_test.go"},
	"docs/guides/mesh.md": {"hello/main.go", "hello/main_test.go"},
	"docs/guides/node.md": {"agent/main.go", "agent/main_test.go", "supervisor/main.go"},
}

// TestGuideShowsHello checks that the mesh guide has the program that the tests of examples/hello run.
func TestGuideShowsHello(t *testing.T) {
	require.Contains(t, read(t, "../hello/main.go"), readGuideFiles(t)["hello/main.go"])
}

// TestGuideFiles builds the complete files, runs their tests, and follows the steps of the SDK guide.
// The agent and its supervisor need root, so they are only built.
func TestGuideFiles(t *testing.T) {
	labtest.Heavy(t)
	files := readGuideFiles(t)
	bin := t.TempDir()
	goWithFiles(t, files, "build", "-o", bin)

	// The directories exist only in the overlay, so the go command can neither vet nor run the tests there.
	goWithFiles(t, files, "test", "-c", "-vet=off", "-o", bin)
	for name := range files {
		if program, isTest := strings.CutSuffix(name, "/main_test.go"); isTest {
			out, err := exec.Command(filepath.Join(bin, program+".test"), "-test.timeout", limit.String()).CombinedOutput()
			require.NoError(t, err, "%s", out)
		}
	}

	greeter := filepath.Join(bin, "greeter")
	addrs := loopback()
	anna := startGreeter(t, greeter, "-name", "anna", "-listen", addrs[0]+":7000")
	require.Regexp(t, `^anna\.weave\.local is 10\.`, anna())
	ben := startGreeter(t, greeter, "-name", "ben", "-listen", addrs[1]+":7001", "-get", "http://anna/", addrs[0]+":7000")
	require.Regexp(t, `^ben\.weave\.local is 10\.`, ben())
	require.Equal(t, "hello from anna.weave.local", ben())
}

// readGuideFiles returns the source code of guideFiles, by name.
func readGuideFiles(t *testing.T) map[string]string {
	files := map[string]string{}
	for page, names := range guideFiles {
		_, complete := goBlocks(t, page)
		require.Len(t, complete, len(names), "%s has other files than this test", page)
		for i, name := range names {
			files[name] = complete[i]
		}
	}
	return files
}

// startGreeter starts the program of the SDK guide, and returns a function that reads its next line.
// The end of the test interrupts the program, which must then exit without an error.
func startGreeter(t *testing.T, program string, args ...string) (nextLine func() string) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	t.Cleanup(cancel)

	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = append(os.Environ(), "PASSWORD=secret")
	cmd.Stderr = os.Stderr
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		require.NoError(t, cmd.Process.Signal(os.Interrupt))
		require.NoError(t, cmd.Wait())
	})

	lines := bufio.NewScanner(stdout)
	return func() string {
		require.True(t, lines.Scan(), "the program has exited")
		return lines.Text()
	}
}

// loopback returns two addresses of this machine that nothing else uses.
func loopback() (addrs [2]string) {
	n := rand.IntN(1 << 20)
	for i := range addrs {
		addrs[i] = fmt.Sprintf("127.%d.%d.%d", 16+n>>14, n>>6&0xff, n&0x3f<<2+i+1)
	}
	return addrs
}

// build builds the programs of the first n examples into a folder.
func build(t *testing.T, addrs [2]string, n int) (bin string) {
	var snippets []string
	for _, page := range pages {
		found, _ := goBlocks(t, page)
		snippets = append(snippets, found...)
	}
	require.Len(t, snippets, len(examples), "the pages have other Go examples than this test")

	files := map[string]string{}
	for i, e := range examples[:n] {
		frame := read(t, "testdata/"+e.name+".go")
		require.Contains(t, frame, marker)
		for own := range 2 {
			program := fmt.Sprint(e.name, own+1)
			files[program+"/main.go"] = strings.Replace(frame, marker, snippets[i], 1)
			files[program+"/host.go"] = strings.NewReplacer(
				"OTHERHOST", fmt.Sprint("host", 2-own), "OTHERADDR", addrs[1-own],
				"HOST", fmt.Sprint("host", own+1), "ADDR", addrs[own], "NAME", fmt.Sprint("02::", own+1),
			).Replace(read(t, "testdata/host.go"))
		}
	}

	bin = t.TempDir()
	goWithFiles(t, files, "build", "-o", bin)
	return bin
}

// goWithFiles runs the go command on the packages in files, which maps relative paths to source code.
// An overlay makes the files appear inside the module, so they import the SDK from the working tree.
func goWithFiles(t *testing.T, files map[string]string, args ...string) {
	const programs = "./examples/readme/programs"
	root, err := filepath.Abs("../..")
	require.NoError(t, err)

	source := t.TempDir()
	replace := map[string]string{}
	for name, text := range files {
		real := filepath.Join(source, strings.ReplaceAll(name, "/", "-"))
		require.NoError(t, os.WriteFile(real, []byte(text), 0o600))
		replace[filepath.Join(root, programs, name)] = real
	}

	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	require.NoError(t, err)
	file := filepath.Join(source, "overlay.json")
	require.NoError(t, os.WriteFile(file, overlay, 0o600))

	cmd := exec.Command("go", append(args, "-overlay", file, programs+"/...")...)
	cmd.Dir = root
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// goBlocks returns the Go blocks of a page. The blocks with a package clause are complete files.
func goBlocks(t *testing.T, page string) (snippets, files []string) {
	// A block in a numbered step is indented by three spaces.
	text := strings.ReplaceAll(read(t, "../../"+page), "\n   ", "\n")

	for _, block := range strings.Split(text, "```go\n")[1:] {
		code, _, _ := strings.Cut(block, "```")
		formatted, err := format.Source([]byte(code))
		require.NoError(t, err)
		require.Equal(t, string(formatted), code, "not formatted")

		if strings.HasPrefix(code, "package ") {
			files = append(files, code)
		} else {
			snippets = append(snippets, code)
		}
	}
	return snippets, files
}

func read(t *testing.T, file string) string {
	b, err := os.ReadFile(file)
	require.NoError(t, err)
	return string(b)
}

// run runs two programs until each has printed a line, and returns these.
func run(t *testing.T, programs ...string) (out [2]string) {
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	var ends []func()
	var lines [2]*bufio.Reader
	for i, program := range programs {
		cmd := exec.CommandContext(ctx, program)
		cmd.Dir = t.TempDir()
		var stderr strings.Builder
		cmd.Stderr = &stderr
		stdin, err := cmd.StdinPipe()
		require.NoError(t, err)
		stdout, err := cmd.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, cmd.Start())
		lines[i] = bufio.NewReader(stdout)
		ends = append(ends, func() {
			_ = stdin.Close()
			_, _ = io.Copy(io.Discard, stdout)
			require.NoError(t, cmd.Wait(), "%s", &stderr)
		})
	}
	for i := range programs {
		line, err := lines[i].ReadString('\n')
		if err != nil {
			t.Logf("%s: %v", programs[i], err)
		}
		out[i] = strings.TrimSuffix(line, "\n")
	}
	for _, end := range ends {
		end()
	}
	return out
}
