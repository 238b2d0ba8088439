package proxy

import (
	"errors"
	"fmt"
	"strconv"

	"github.com/moby/moby/api/types/container"

	"github.com/overweave/overweave/examples/weaver/internal/docker/accesslabel"
	"github.com/overweave/overweave/examples/weaver/internal/exemption"
)

// imageLabel marks a container whose client has asked for an exemption from the address guard. Docker merges an
// image's labels into the container's labels, so the labels for exemptions prove nothing by themselves.
//
// The value is the ID of the container's image. That ID is a hash over the image's labels, so no image can contain
// the right value, not even an image that was committed from such a container.
const imageLabel = accesslabel.ExemptImage

// setExemptions validates the labels for exemptions in a request, and keeps the labels of the image from counting.
func (c object) setExemptions(imageID string, imageLabels map[string]string) error {
	labels, _ := c.get("Labels").(map[string]any)
	if labels == nil {
		labels = map[string]any{}
	}

	texts := map[string]string{}
	for key, value := range labels {
		texts[key], _ = value.(string) // Docker refuses other types
	}
	asked, err := exemption.DockerLabels.Parse(texts)
	if err != nil {
		return err
	}

	// A program that recreates a container sends the merged labels as its own, so they must not hold the image's values.
	_, hasRouter := imageLabels[exemption.RouterKey]
	_, hasAddresses := imageLabels[exemption.AllowAddressKey]
	if asked.IsZero() && !hasRouter && !hasAddresses {
		return nil
	}

	labels[exemption.RouterKey] = strconv.FormatBool(asked.Router)
	if hasAddresses { // after a rollback, 0.9 would take even an empty label for a misspelled access rule
		labels[exemption.AllowAddressKey] = texts[exemption.AllowAddressKey]
	}
	labels[imageLabel] = imageID
	c.set("Labels", labels)
	return nil
}

// errNotAsked is the error for exemptions that may come from an image.
var errNotAsked = errors.New("the labels " + exemption.RouterKey + " and " + exemption.AllowAddressKey +
	" count only if a client has passed them to the proxy; create the container again through the proxy")

// Exemptions returns the exemptions from the address guard that the client has asked for when it created a container.
// An error means that the container has labels for exemptions, which do not count.
func Exemptions(c container.InspectResponse) (exemption.Settings, error) {
	labels := map[string]string{}
	for _, key := range []string{exemption.RouterKey, exemption.AllowAddressKey} {
		if value, given := c.Config.Labels[key]; given {
			labels[key] = value
		}
	}

	settings, err := exemption.DockerLabels.Parse(labels)
	asked := c.Image != "" && c.Config.Labels[imageLabel] == c.Image
	if !asked && !settings.IsZero() {
		return exemption.Settings{}, errNotAsked
	}
	return settings, err
}

// checkImageAddresses refuses fixed addresses that only the image asks for. The image could otherwise take a floating
// address, or the address of a server that has not started yet. env is the environment in the client's request.
func checkImageAddresses(env []string, wanted Addresses) error {
	_, asked, _ := Wanted("", env, false)
	if asked || len(wanted.Fixed) == 0 {
		return nil
	}
	return fmt.Errorf("an image may not choose the address %s; pass --env %s%[1]s, or --env %[2]snet:default", wanted.Fixed[0], variable)
}
