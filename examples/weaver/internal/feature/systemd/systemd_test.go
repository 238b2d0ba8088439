package systemd

import (
	"context"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// environments maps the content of an environment file to the expected error, or to "" if it is valid.
var environments = map[string]string{
	"#PEERS=a\n": "",
	"# comment\n; comment\n\nWEAVE_PASSWORD=hunter2\nPEERS=\"a b\"\nGOMAXPROCS=4": "",
	"\ufeff# comment\r\n  WEAVE_PASSWORD = 'hunter2'\r\n":                         "",
	"WEAVER_FLAGS=\"--expose\n  --mtu=1300\"\nWEAVE_PASSWORD=hunter2's\n":         "",
	"WEAVER_FLAGS=--expose \\\n  --no-dns\nPEERS=a\\":                             "",
	"#WEAVER_FLAGS=--expose \\\n#  --mtu=1300\n# caf\xe9\n":                       "",

	"":           "the file is empty",
	"\ufeff\r\n": "the file is empty",
	"# comment\nexport WEAVE_PASSWORD=hunter2\n":                   `:2: systemd ignores lines that start with "export"`,
	"\ufeffWEAVE_PASSWORD=hunter2\n":                               ":1: systemd ignores a setting that follows a byte-order mark",
	"\xff\xfeP\x00=\x00":                                           "UTF-16",
	"WEAVER_PASSWORD=hunter2":                                      "unknown variable WEAVER_PASSWORD (valid: WEAVE_PASSWORD,",
	"WEAVE_PASWORD=hunter2":                                        "unknown variable",
	"WAEVE_PASSWORD=hunter2":                                       "unknown variable",
	"weave_password=hunter2":                                       "unknown variable",
	"PEER=a":                                                       "unknown variable",
	"PEERS='a\nb'\nWEAVE_PASSWORD hunter2\nX=1":                    ":3: systemd ignores this line",
	"WEAVE_PASSWORD: hunter2==":                                    "not a variable name",
	"WEAVE_PASSWORD\u00a0=hunter2":                                 "not a variable name",
	"PEERS=\"a b\nWEAVE_PASSWORD=hunter2\n":                        "PEERS lacks its closing quote",
	"PEERS=\"a b\nWEAVE_PASSWORD=\"hunter2\"\n":                    "PEERS swallows the settings after it",
	"WEAVER_FLAGS=--expose \\\nWEAVE_PASSWORD=hunter2\n":           "WEAVER_FLAGS swallows",
	"#WEAVER_FLAGS=--expose \\\nWEAVE_PASSWORD=hunter2\n":          "continue this comment",
	"WEAVE_PASSWORD=hunter2\xe9":                                   "save the file as UTF-8",
	"WEAVE_PASSWORD=hunter2\n# from the template\nWEAVE_PASSWORD=": ":3: WEAVE_PASSWORD is set twice",

	"PEERS=\"a\u00a0b\"\nWEAVE_PASSWORD=“hunter2”":             "",
	"#\nPEERS=\"a\u00a0--min-security pake\"":                  ":2: in PEERS, a no-break space (U+00A0) hides the flag",
	"WEAVER_FLAGS=--password hunter2\u00a0--expose":            "in WEAVER_FLAGS, a no-break space",
	"WEAVER_FLAGS=“--expose --ipv6”":                           "typographic quote",
	"WEAVE_PASSWORD=#hunter2#\nWEAVER_FLAGS=--nickname 'a #1'": "",
	"WEAVE_PASSWORD='hunter2 # mine'":                          "",
	"WEAVE_PASSWORD=hunter2  # checked":                        "",
	"PEERS= # to do":                                           "takes the comment after PEERS",
	"WEAVER_FLAGS=\"--nickname a\" #b":                         "takes the comment",
	"PEERS=host\u20112":                                        "typographic dash",
	"\u200bPEERS=a":                                            "contains an invisible character (U+200B)",
}

func TestCheckEnvironmentFile(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "weaver")
	require.NoError(t, CheckEnvironmentFile(path), "the file is optional")
	require.NoError(t, CheckEnvironmentFile(os.DevNull))
	require.ErrorContains(t, CheckEnvironmentFile(dir), "is a directory")
	for text, want := range environments {
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		err := CheckEnvironmentFile(path)
		if want == "" {
			require.NoError(t, err, "%q", text)
			continue
		}
		require.ErrorContains(t, err, want, "%q", text)
		require.NotContains(t, err.Error(), "hunter2")
	}
}

// FuzzCheckEnvironment checks that no preceding text can hide an exported password from the check,
// unless that text makes the line part of a value.
func FuzzCheckEnvironment(f *testing.F) {
	for text := range environments {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		problems := checkEnvironment([]byte(text + "\nexport WEAVE_PASSWORD=x\n"))
		if !strings.ContainsAny(text, `\'"`) {
			require.NotEmpty(t, problems)
		}
	})
}

func TestFromEnvironment(t *testing.T) {
	t.Setenv("NOTIFY_SOCKET", "@notify")
	t.Setenv("WATCHDOG_USEC", "3000000")
	t.Setenv("WATCHDOG_PID", strconv.Itoa(os.Getpid()))
	require.Equal(t, Config{"@notify", 3 * time.Second}, FromEnvironment())
	t.Setenv("WATCHDOG_PID", strconv.Itoa(os.Getpid()+1))
	require.Equal(t, Config{Socket: "@notify"}, FromEnvironment())
}

func TestNotifiesSocket(t *testing.T) {
	t.Chdir(t.TempDir()) // the length of a socket's path is limited
	socket, err := net.ListenPacket("unixgram", "notify")
	require.NoError(t, err)
	defer socket.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.NoError(t, (&Feature{cfg: Config{Socket: "notify"}, log: slog.Default()}).Run(ctx))
	require.NoError(t, socket.SetDeadline(time.Now().Add(time.Minute)))

	b := make([]byte, 100)
	n, _, err := socket.ReadFrom(b)
	require.NoError(t, err)
	require.Equal(t, "READY=1", string(b[:n]))
}

// TestSecondRunStaysActive stands for a clone, whose first run ends when it learns that its name is taken.
func TestSecondRunStaysActive(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	var sent []string
	for range 2 {
		new(Feature).run(ctx, func(state string) { sent = append(sent, state) })
	}
	require.Equal(t, []string{"READY=1", "READY=1"}, sent)
}

func TestKeepalivesStopWhileStuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		responses, sent := make(chan struct{}, 2), make(chan string, 100)
		responses <- struct{}{}
		responses <- struct{}{}
		defer close(responses)
		f := &Feature{cfg: Config{Watchdog: time.Minute}, probe: func() { <-responses }}
		go f.run(t.Context(), func(state string) { sent <- state })
		time.Sleep(time.Hour)
		require.Len(t, sent, 3)
		require.Equal(t, []string{"READY=1", "WATCHDOG=1", "WATCHDOG=1"}, []string{<-sent, <-sent, <-sent})
	})
}
