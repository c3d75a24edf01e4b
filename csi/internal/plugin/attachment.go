package plugin

import (
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// Attachment is the publish context, with which the controller tells a node how to reach the
// cluster. Kubernetes stores it in the VolumeAttachment, so it must not contain a secret.
type Attachment struct {
	Cluster   string   // UUID
	Host      string   // the node's name in the cluster, as TENANT.HOST
	Addresses []string // of the API
	CAs       string   // PEM
	Grant     uint64
	ReadOnly  bool
}

// Context returns the publish context.
func (a *Attachment) Context() map[string]string {
	return map[string]string{"cluster": a.Cluster, "host": a.Host, "addresses": strings.Join(a.Addresses, " "),
		"cas": a.CAs, "grant": strconv.FormatUint(a.Grant, 10), "readOnly": strconv.FormatBool(a.ReadOnly)}
}

// ParseAttachment is the inverse of Context.
func ParseAttachment(c map[string]string) (*Attachment, error) {
	grant, err := strconv.ParseUint(c["grant"], 10, 64)
	a := &Attachment{Cluster: c["cluster"], Host: c["host"], Addresses: strings.Fields(c["addresses"]), CAs: c["cas"],
		Grant: grant, ReadOnly: c["readOnly"] == "true"}
	if err != nil || a.Cluster == "" || a.Host == "" || len(a.Addresses) == 0 || a.CAs == "" {
		return nil, api.Errorf(api.CodeRefused, "kubectl get volumeattachments",
			"the controller has not attached the volume to this node: the publish context is incomplete")
	}
	return a, nil
}
