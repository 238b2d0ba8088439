package device

var (
	SubnetEvents   = subnetEvents
	AffectsSubnets = affectsSubnets
	ReadyIPv6      = readyIPv6
)
