// Package browser runs headless Chromium, for tests and benchmarks of web pages.
package browser

import (
	"context"
	"errors"
	"fmt"
	"html"
	"os"
	"os/exec"
	"path/filepath"
	"sync"

	"github.com/chromedp/chromedp"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

const (
	// fontConfig is a fontconfig file. Its arguments are a cache directory and a font directory.
	// fontconfig writes to the first cache that is listed, so the system's cache is not modified.
	fontConfig = `<fontconfig><cachedir>%s</cachedir><dir>%s</dir><include ignore_missing="yes">/etc/fonts/fonts.conf</include></fontconfig>`
	fontFolder = "/usr/share/fonts/truetype/dejavu"
)

// Open starts a browser that shows a page, and returns its context for package chromedp. The caller must call close.
// Until then, logf receives the page's console, which includes uncaught exceptions and failed requests.
//
// The browser runs in a network namespace, whose addresses must not change. Chromium aborts all requests with
// ERR_NETWORK_CHANGED when any interface gains or loses an address, even requests to the loopback address.
func Open(ctx context.Context, netns *lab.Namespace, url string, width, height int, logf func(string, ...any)) (page context.Context, close func(), err error) {
	program, err := toolbox.FindProgram(toolbox.Browser)
	if err != nil {
		return nil, nil, err
	}
	nsenter, err := exec.LookPath("nsenter")
	if err != nil {
		return nil, nil, err
	}
	profile, err := os.MkdirTemp("", "overweave-browser-")
	if err != nil {
		return nil, nil, err
	}
	fonts := filepath.Join(profile, "fonts.conf")
	if err := os.WriteFile(fonts, fmt.Appendf(nil, fontConfig, html.EscapeString(profile), html.EscapeString(toolbox.FindFile(fontFolder))), 0o600); err != nil {
		return nil, nil, errors.Join(err, os.RemoveAll(profile))
	}
	options := append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.ExecPath(program), chromedp.WindowSize(width, height), chromedp.UserDataDir(profile), chromedp.Env("FONTCONFIG_FILE="+fonts),
		chromedp.Flag("disable-quic", true), chromedp.Flag("disable-component-update", true), // avoid connections to anything but the page
		// chromedp starts the process in its own goroutine, which would not inherit the namespace from ours.
		chromedp.ModifyCmdFunc(func(cmd *exec.Cmd) {
			cmd.Path, cmd.Args = nsenter, append([]string{nsenter, "--net=" + netns.Path(), "--"}, cmd.Args...)
		}),
	)
	if os.Geteuid() == 0 {
		options = append(options, chromedp.NoSandbox) // Chromium refuses to start as root with the sandbox
	}
	ctx, stop := chromedp.NewExecAllocator(ctx, options...)
	page, cancel := chromedp.NewContext(ctx)
	var logging sync.WaitGroup
	console := chromedp.Console(page)
	logging.Go(func() {
		for message, err := range console {
			if err != nil {
				return
			}
			logf("browser: %v", message)
		}
	})
	close = func() {
		cancel()
		logging.Wait()
		stop()
		_ = os.RemoveAll(profile)
	}
	if err := chromedp.Do(page, chromedp.Navigate(url)); err != nil {
		close()
		return nil, nil, errors.Join(errors.New("browser"), err)
	}
	return page, close, nil
}
