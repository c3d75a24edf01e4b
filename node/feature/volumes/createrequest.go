package volumes

import (
	"cmp"
	"context"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// authorize checks that the caller may choose the nodes and the tenant of the volume, and sets the tenant. The options
// that need a role of their own (--reserve, --wwid, --serial and --store) check it when complete reads them.
func (c *creation) authorize(who api.Principal) (err error) {
	c.who = who
	switch {
	case who.Tenant != "" && c.Node != "":
		return api.Errorf(api.CodeDenied, "omit --node",
			"%v may not choose the nodes of a volume: the operator role is required", who).WithReason(api.ReasonRole)
	case who.Tenant == "" && c.Tenant != "":
		if err := who.Require(api.RoleAdmin, "create a volume for a tenant"); err != nil {
			return err
		}
	}
	c.Tenant, err = tenantFor(who, c.Tenant)
	return err
}

// complete fills in what a request leaves to the cluster's defaults, to its backing store or to its source, and validates
// the result. Replicas stays 0 if neither the request nor the cluster has a number, and then matches any existing volume.
func (m *Creator) complete(ctx context.Context, c *creation) (err error) {
	if err := m.applyDefaults(c); err != nil {
		return err
	}
	if err := c.checkOptions(); err != nil {
		return err
	}
	if c.lv, err = m.stores.probeStore(ctx, c.who, &c.VolumeCreate); err != nil {
		return err
	}
	if err := c.completeNames(); err != nil {
		return err
	}
	if c.Source != nil {
		if err := c.prepareSource(m.Storage()); err != nil {
			return err
		}
	}
	m.inheritOwner(c)
	return c.completeLayout()
}

// checkOptions refuses options that conflict with each other, or that the caller may not use.
func (c *creation) checkOptions() error {
	if err := cmp.Or(checkEncryption(&c.VolumeCreate), c.checkReserve(), c.parseIdentity(), c.checkMinInSync()); err != nil {
		return err
	}
	if c.Source != nil && c.Store != "" {
		return api.Errorf(api.CodeUsage, "", "create volume %s: a clone cannot use an existing backing store", c.Name)
	}
	return nil
}

// completeNames sets the request ID, and validates the name and the labels.
func (c *creation) completeNames() (err error) {
	if c.RequestID, err = requestID(c.who.Tenant, c.RequestID); err != nil {
		return err
	}
	if c.Labels != nil {
		c.labels = *c.Labels
	}
	if err := cmp.Or(storage.CheckOwnedName(c.Name, c.Tenant), storage.CheckLabels(c.labels)); err != nil {
		return api.Errorf(api.CodeUsage, "clusteradm volume create --help", "%v", err)
	}
	return nil
}

// completeLayout validates and normalizes the block size, the numbers of replicas, the size and the nodes.
func (c *creation) completeLayout() error {
	c.BlockSize = cmp.Or(c.BlockSize, 512)
	switch replicas := max(c.Replicas, 1); {
	case c.BlockSize != 512 && c.BlockSize != 4096:
		return api.Errorf(api.CodeUsage, "", "invalid block size %d: must be 512 or 4096", c.BlockSize)
	case replicas > maxReplicas:
		return api.Errorf(api.CodeUsage, "", "invalid number of replicas %d: must be 1 to %d", replicas, maxReplicas)
	case c.MinReplicas < 0 || c.MinReplicas > replicas:
		return api.Errorf(api.CodeUsage, "", "invalid min_replicas %d: must be between 1 and the number of replicas, %d",
			c.MinReplicas, replicas)
	case c.MinReplicas == replicas:
		c.MinReplicas = 0
	}
	if err := checkSize(c.Size); err != nil {
		return err
	}
	c.Size = roundUp(c.Size, c.BlockSize)
	c.nodes = strings.FieldsFunc(c.Node, func(r rune) bool { return r == ',' })
	return nil
}

// maxRequestID is the longest request ID of a creation, in bytes.
const maxRequestID = 256

// requestID returns the ID under which a request is recorded. Each tenant has IDs of its own, so
// that it can neither probe nor occupy those of other callers.
func requestID(tenant, given string) (string, error) {
	switch {
	case len(given) > maxRequestID:
		return "", api.Errorf(api.CodeUsage, "", "invalid request_id: must be at most %d bytes", maxRequestID)
	case given == "":
		return uuid.NewString(), nil
	case tenant != "":
		return "tenant:" + tenant + ":" + given, nil
	}
	return given, nil
}
