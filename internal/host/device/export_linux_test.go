package device

var (
	SubnetEvents   = subnetEvents
	AffectsSubnets = affectsSubnets
)
