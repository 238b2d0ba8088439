// Package noprotector tells a datapath why it has no Protector, so that the status of its links can name the cause.
package noprotector

// A Carrier holds the cause. fastdp.Config embeds a Carrier under an unexported name, so that it needs no exported field.
type Carrier struct{ cause error }

func (c *Carrier) causeCarrier() *Carrier { return c }

type carrying interface{ causeCarrier() *Carrier }

// SetCause puts the cause into a *fastdp.Config.
func SetCause(config carrying, cause error) { config.causeCarrier().cause = cause }

// Cause returns the cause in a *fastdp.Config, which is nil unless [SetCause] was called.
func Cause(config carrying) error { return config.causeCarrier().cause }
