package problems

import "github.com/overweave/overweave/fastdp/node/problem"

// These kinds concern the systemd service. The daemon cannot know them, so the commands add them to its list.
var (
	ServiceDown = problem.Kind{
		Code:    "service-down",
		Meaning: "The service is installed, but its daemon is not running",
		Remedy:  `remove the cause, for example with "weaver set"; the log is in "journalctl -u weaver"`,
	}
	ServiceMisconfigured = problem.Kind{
		Code:    "service-misconfigured",
		Meaning: "The service's settings have a mistake, so the daemon cannot start with them",
		Remedy:  `correct the settings with "weaver set" or an editor, and run "systemctl restart weaver"`,
	}
	ServiceDisabled = problem.Kind{
		Code:    "service-disabled",
		Meaning: "The service is running, but does not start at boot",
		Remedy:  `run "systemctl enable weaver"`,
		Warning: true,
	}
)
