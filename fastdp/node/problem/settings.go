package problem

// Problems with settings that differ between runs or between hosts.
const (
	ProtectionReduced Code = "protection-reduced"
	SecurityLowered   Code = "security-lowered"
	SettingChanged    Code = "setting-changed"
	SettingMismatch   Code = "setting-mismatch"
)

var settingKinds = []Kind{{
	Code:    ProtectionReduced,
	Meaning: "The previous run had a protection that this run lacks",
	Remedy:  "restore the setting; if the change is deliberate, the next restart clears this warning",
	Warning: true,
}, {
	Code:    SecurityLowered,
	Meaning: "A setting admits peers or unencrypted traffic that the defaults refuse",
	Remedy:  "once all hosts have a password and none runs Weave Net, set Settings.Mesh.MinSecurity to pake",
	Warning: true,
}, {
	Code:    SettingChanged,
	Meaning: "A setting has changed while workloads were running, and they depend on the old value",
	Remedy:  "restore the setting, or restart the workloads on this host",
	Warning: true,
}, {
	Code:    SettingMismatch,
	Meaning: "A setting that should be the same on all hosts has another value on a peer",
	Remedy:  "restart the hosts with the same value",
	Warning: true,
}}
