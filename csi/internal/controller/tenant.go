package controller

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/api/token"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

// tenant is a client of the cluster with a tenant's token.
type tenant struct {
	*token.Client
	id pki.Identity
}

// tokenFile reads the token for every call, so that a changed Secret needs no restart.
type tokenFile struct {
	path string

	mu      sync.Mutex
	last    api.HostToken
	current *tenant
}

func (f *tokenFile) tenant() (*tenant, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.reload(); err != nil {
		return nil, api.Errorf(api.CodeUnreachable, "clusteradm tenant token create TENANT FILE, and store that file "+
			`under the key "token" in the driver's Secret`, "read the tenant's token: %v", err)
	}
	return f.current, nil
}

// tenantFor is like tenant, but fails unless the tenant owns a volume. Every tenant owns the zero ID.
func (f *tokenFile) tenantFor(id plugin.VolumeID) (*tenant, error) {
	t, err := f.tenant()
	if err == nil && id.Owner != "" && id.Owner != t.owner() {
		return nil, api.Errorf(api.CodeDenied,
			"correct the volumeHandle, or store a token of the volume's tenant in the driver's Secret, and restart the controller",
			"volume %s belongs to %.50s (TENANT.CLUSTER), but the controller has a token of %s", id.UUID, id.Owner, t.owner())
	}
	return t, err
}

func (f *tokenFile) reload() error {
	t, err := token.Read(f.path)
	if err != nil || t.Cert == f.last.Cert && t.CAs == f.last.CAs && slices.Equal(t.Addresses, f.last.Addresses) {
		return err
	}
	files, err := pki.TokenFiles([]byte(t.Cert), []byte(t.Key), []byte(t.CAs))
	switch {
	case err != nil:
		return err
	case files.ID.Role != pki.Tenant:
		return fmt.Errorf("%s belongs to %s %s, not to a tenant", f.path, files.ID.Role, files.ID.Name)
	case f.current != nil && (files.ID.Name != f.current.id.Name || files.ID.Cluster != f.current.id.Cluster):
		// New claims would get volumes of the other tenant.
		return fmt.Errorf("%s no longer belongs to tenant %s of the same cluster", f.path, f.current.id.Name)
	}
	client, err := token.Dial(t, nil)
	if err != nil {
		return err
	}
	if f.current != nil {
		f.current.Close()
	}
	f.last, f.current = t, &tenant{client, files.ID}
	return nil
}

func (t *tenant) owner() string { return plugin.Owner(t.id.Name, t.id.Cluster) }

// volumeID returns the CSI ID of one of the tenant's volumes.
func (t *tenant) volumeID(uuid string) string {
	return plugin.VolumeID{UUID: uuid, Owner: t.owner()}.String()
}

// owned returns the full name of one of the tenant's volumes or hosts.
func (t *tenant) owned(name string) string { return t.id.Name + "." + name }

func call[Q, R any](ctx context.Context, t *tenant, route api.Endpoint[Q, R], q Q) (R, error) {
	return api.Call(ctx, t.Client.Client, route, q)
}

// volume returns a volume by its UUID or full name.
func (t *tenant) volume(ctx context.Context, volume string) (v api.Volume, err error) {
	if v, err = call(ctx, t, api.RouteGetVolume, api.ByName{Name: volume}); err == nil && v.Health == api.HealthNoQuorum {
		err = errNoQuorum
	}
	return v, err
}

// remove deletes an object, and succeeds if the object does not exist. A node without quorum never
// reports an object as missing.
func (t *tenant) remove(ctx context.Context, request api.Request[api.Done]) error {
	if _, err := request.Send(ctx, t.Client.Client); !isNotFound(err) {
		return err
	}
	return nil
}

var errNoQuorum = api.Errorf(api.CodeNoQuorum, "clusteradm status", "the storage node that responded has no quorum")

// list returns a list that is known to be current.
func list[T any](ctx context.Context, t *tenant, request api.Request[api.List[T]]) (l api.List[T], err error) {
	if l, err = request.Send(ctx, t.Client.Client); err == nil && l.Stale {
		err = errNoQuorum
	}
	return l, err
}

func isNotFound(err error) bool { return err != nil && api.AsError(err).Code == api.CodeNotFound }
