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
		Remedy:  `correct /etc/default/weaver, and run "systemctl restart weaver"`,
	}
	ServiceOutdated = problem.Kind{
		Code:    "service-outdated",
		Meaning: "The service's settings have been edited since the daemon started",
		Remedy:  `take the edit back, or apply it with "weaver install", which undoes a restart that cuts the host off`,
		Warning: true,
	}
	ServiceDisabled = problem.Kind{
		Code:    "service-disabled",
		Meaning: "The service is running, but does not start at boot",
		Remedy:  `run "systemctl enable weaver"`,
		Warning: true,
	}
)
