package plugin

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"regexp"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

var (
	plainName  = regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{0,62}$`)
	hashedName = regexp.MustCompile(`^h-[0-9a-f]{32}$`)
	keyID      = regexp.MustCompile(`^[0-9a-f]{64}$`)
	uuidForm   = regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)
)

// SafeName returns name if it can be a part of an iSCSI name, and otherwise a hash of it. Different
// names have different results.
func SafeName(name string) string {
	if plainName.MatchString(name) && !hashedName.MatchString(name) {
		return name
	}
	sum := sha256.Sum256([]byte(name))
	return "h-" + hex.EncodeToString(sum[:16])
}

// IsUUID reports whether s is a UUID in canonical form. Any other spelling would let one volume have
// two IDs.
func IsUUID(s string) bool { return uuidForm.MatchString(s) }

// VolumeID is the CSI ID of a volume, UUID@TENANT.CLUSTER. It names the owner, because a tenant cannot
// distinguish another owner's volume from a deleted volume.
type VolumeID struct{ UUID, Owner string }

func (id VolumeID) String() string { return id.UUID + "@" + id.Owner }

// Owner returns the owner of a tenant's volumes. It shortens the cluster's UUID, because CSI limits
// IDs to 128 bytes.
func Owner(tenant, cluster string) string { return fmt.Sprintf("%s.%.8s", tenant, cluster) }

// ParseVolumeID returns INVALID_ARGUMENT for an empty ID, and NOT_FOUND for a malformed ID.
func ParseVolumeID(id string) (VolumeID, error) {
	uuid, owner, _ := strings.Cut(id, "@")
	if id == "" || IsUUID(uuid) && owner != "" {
		return VolumeID{uuid, owner}, Required("volume_id", id)
	}
	return VolumeID{}, api.Errorf(api.CodeNotFound, "compare it with another PersistentVolume of this driver",
		"volume %.130q not found: the volumeHandle must be UUID@TENANT.CLUSTER", id)
}

// NodeID returns the CSI ID of a Kubernetes node. It includes the ID of the node's key, so that the
// controller can register the node without a shared secret.
func NodeID(name, key string) string { return JoinNodeID(SafeName(name), key) }

// JoinNodeID is the inverse of ParseNodeID.
func JoinNodeID(host, key string) string { return host + "/" + key }

// ParseNodeID returns the parts of a NodeID.
func ParseNodeID(id string) (host, key string, err error) {
	host, key, _ = strings.Cut(id, "/")
	if !plainName.MatchString(host) || !keyID.MatchString(key) {
		return "", "", api.Errorf(api.CodeNotFound, "kubectl get csinodes -o yaml",
			"node %.260q not found: this is not an ID that the node plugin has reported", id)
	}
	return host, key, nil
}
