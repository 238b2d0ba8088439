package readme

import (
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
)

var (
	appliesManifest = regexp.MustCompile(`\bcluster manifest\b.*\| *kubectl (apply|replace)\b`)
	upgradesChart   = regexp.MustCompile(`\bhelm upgrade \w`)
	keepsValues     = regexp.MustCompile(`--reuse-values|--values |-f `)
)

// TestManualKeepsInstalledSettings checks that no example replaces the settings of an installed add-on with
// the defaults. Only the first installation, which creates the Secret too, may apply a new manifest directly.
func TestManualKeepsInstalledSettings(t *testing.T) {
	for name, text := range readTextFiles(t, os.DirFS("../..")) {
		if path.Ext(name) != ".md" {
			continue
		}

		for paragraph := range strings.SplitSeq(text, "\n\n") {
			installs := strings.Contains(paragraph, "kubectl create secret")
			for line := range strings.Lines(paragraph) {
				if appliesManifest.MatchString(line) && !installs {
					t.Errorf("%s replaces the installed manifest in: %s", name, line)
				}
				if upgradesChart.MatchString(line) && !keepsValues.MatchString(line) {
					t.Errorf("%s drops the installed values in: %s", name, line)
				}
			}
		}
	}
}
