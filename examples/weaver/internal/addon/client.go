package addon

import (
	"errors"
	"net"
	"time"

	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
)

// client sends requests to the API server. It knows only the groups that the add-on needs, since those of the complete client take
// much memory.
type client struct {
	core, networking *rest.RESTClient
	custom           *dynamic.DynamicClient // for resources that a CRD defines
}

func newClient(c *rest.Config) (cl client, err error) {
	types := runtime.NewScheme()
	if err := errors.Join(core.AddToScheme(types), networking.AddToScheme(types)); err != nil {
		return cl, err
	}
	codecs := serializer.NewCodecFactory(types)
	c = rest.CopyConfig(c)
	if c.Dial == nil && c.Transport == nil { // with the default of 30 s, SYN backoff delays the recovery from an outage
		c.Dial = (&net.Dialer{Timeout: 5 * time.Second, KeepAlive: 30 * time.Second}).DialContext
	}
	c.QPS, c.Burst = 50, 100 // the default is 5 requests per second, too few for many deleted nodes
	c.UserAgent = "weaver"
	group := func(path string, version schema.GroupVersion) (*rest.RESTClient, error) {
		c := rest.CopyConfig(c)
		c.AcceptContentTypes = "application/vnd.kubernetes.protobuf,application/json" // which takes a quarter of the time to decode
		c.APIPath, c.GroupVersion, c.NegotiatedSerializer = path, &version, codecs.WithoutConversion()
		return rest.RESTClientFor(c)
	}
	if cl.core, err = group("/api", core.SchemeGroupVersion); err == nil {
		cl.networking, err = group("/apis", networking.SchemeGroupVersion)
	}
	if err == nil {
		cl.custom, err = dynamic.NewForConfig(c)
	}
	return cl, err
}
