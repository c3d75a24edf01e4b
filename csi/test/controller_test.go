package test

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/api/token"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestController checks what csi-sanity does not, and needs no guest.
func TestController(t *testing.T) {
	c := cluster.New(t, 1, longLeases).Up()
	s := startController(t, c, nil)
	for _, scenario := range []func(*testing.T, *cluster.Cluster, *sidecar){refusedClaims, attachments, parameters, limitedClones, tokens,
		wrongOwner, reinstalledNode, orphanedAttachment, replacedClaim, bareHandle, readersAndWriter, deniedNode, removedNodes} {
		scenario(t, c, s)
		must(t, count(t, c, api.PathVolumes, 0))
	}
}

func refusedClaims(t *testing.T, _ *cluster.Cluster, s *sidecar) {
	try := func(want codes.Code, change func(*claim)) {
		t.Helper()
		v := newClaim("refused", "ext4")
		change(v)
		refused(t, s.create(v), want)
	}
	try(codes.ResourceExhausted, func(v *claim) { v.size = 101 << 30 })
	try(codes.ResourceExhausted, func(v *claim) { v.parameters["replicas"] = "3" })
	try(codes.OutOfRange, func(v *claim) { v.size = 1 << 62 })
	try(codes.InvalidArgument, func(v *claim) { v.parameters["iops"] = "1" })
	try(codes.InvalidArgument, func(v *claim) { v.capability.GetMount().FsType = "btrfs" })
	try(codes.InvalidArgument, func(v *claim) {
		v.capability.AccessMode.Mode = csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
	})
	try(codes.InvalidArgument, func(v *claim) { // no node could create the filesystem
		v.capability.AccessMode.Mode = csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY
	})
}

func attachments(t *testing.T, _ *cluster.Cluster, s *sidecar) {
	for nodes := 1; nodes <= 3; nodes++ {
		v := newClaim(fmt.Sprint("for", nodes), "block")
		if nodes > 1 {
			v.capability.AccessMode.Mode = csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
		}
		if nodes > 2 {
			v.parameters["maxNodes"] = fmt.Sprint(nodes)
		}
		must(t, s.create(v))
		for i := range nodes {
			must(t, errOf(s.attach(v, absentNode(fmt.Sprint("worker", i)))))
		}
		refused(t, errOf(s.attach(v, absentNode("extra"))), codes.FailedPrecondition)
		refused(t, s.delete(v), codes.FailedPrecondition)
		testwait.Until(t, "the volume is detached", patience, func() error { return s.detach(v, "") })
		must(t, s.delete(v))
	}
}

func parameters(t *testing.T, c *cluster.Cluster, s *sidecar) {
	v := newClaim("all", "xfs")
	maps.Copy(v.parameters, map[string]string{"blockSize": "4096", "integrity": "true", "encrypted": "true",
		"bandwidth": "50Mi", "csi.storage.k8s.io/pvc/name": "db", "csi.storage.k8s.io/pvc/namespace": "shop"})
	must(t, s.create(v))
	if got := items[api.Volume](t, c, api.PathVolumes)[0]; got.Size != 300<<20 || got.BlockSize != 4096 ||
		!got.Integrity || !got.Encrypted || got.Limits.Bytes != 50<<20 {
		t.Errorf("got %+v", got)
	}
	if out := administer(t, c, "volume list"); !strings.Contains(out, "k8s/claim=db,k8s/namespace=shop") {
		t.Errorf("the claim is not shown:\n%s", out)
	}
	space, err := s.GetCapacity(t.Context(), &csi.GetCapacityRequest{Parameters: v.parameters})
	if left := 100<<30 - v.size; space.GetMaximumVolumeSize().GetValue() != left || space.GetAvailableCapacity() > left {
		t.Errorf("capacity: %v, %v", space, err)
	}
	v.parameters["integrity"] = "false"
	refused(t, s.create(v), codes.AlreadyExists)
	must(t, s.delete(v))
}

// limitedClones clones a volume that an operator has limited, with classes that ask for more and for less.
func limitedClones(t *testing.T, c *cluster.Cluster, s *sidecar) {
	source := newClaim("limited", "block")
	must(t, s.create(source))
	administer(t, c, "volume limit k8s.limited --iops 500")
	for iops, want := range map[string]int64{"0": 500, "900": 500, "200": 200} {
		v := newClaim("clone"+iops, "block")
		v.parameters["iops"] = iops
		v.source = &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{
			Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: source.id}}}
		must(t, s.create(v))
		if got := items[api.Volume](t, c, api.PathVolumes)[0]; got.Name != "k8s."+v.name || got.Limits.IOPS != want {
			t.Errorf("%s has the limits %+v, want %d IOPS", got.Name, got.Limits, want)
		}
		administer(t, c, "volume wait k8s."+v.name)
		must(t, s.delete(v))
	}
	testwait.Until(t, "the source is deleted", patience, func() error { return s.delete(source) })
}

func tokens(t *testing.T, c *cluster.Cluster, s *sidecar) {
	v := newClaim("tokens", "block")
	must(t, s.create(v))
	for _, wrong := range []string{"tenant create --quota 1G other ", "host token create web "} {
		must(t, os.Remove(s.token))
		administer(t, c, wrong+s.token)
		refused(t, s.delete(v), codes.Unavailable)
	}
	must(t, os.Remove(s.token))
	administer(t, c, "tenant token create k8s "+s.token)
	must(t, s.delete(v))
}

// wrongOwner uses controllers that have started with the token of another tenant, and of a tenant with
// the same name in another cluster.
func wrongOwner(t *testing.T, c *cluster.Cluster, s *sidecar) {
	v := newClaim("owned", "block")
	must(t, s.create(v))
	must(t, errOf(s.attach(v, absentNode("worker"))))
	snapshot, err := s.snapshot(v, "owned")
	must(t, err)
	neighbor := &sidecar{t: t, token: s.token + "2", socket: s.socket + "2"}
	administer(t, c, "tenant create --quota 1G neighbor "+neighbor.token)
	neighbor.start()
	for _, wrong := range []*sidecar{neighbor, startController(t, cluster.New(t, 1, longLeases).Up(), nil)} {
		for _, err := range []error{wrong.detach(v, absentNode("worker")), wrong.deleteSnapshot(snapshot), wrong.delete(v)} {
			refused(t, err, codes.PermissionDenied)
		}
	}
	must(t, errors.Join(s.detach(v, absentNode("worker")), s.deleteSnapshot(snapshot), s.delete(v)))
}

// reinstalledNode attaches a volume to a node whose name must be hashed, and again with a new key.
func reinstalledNode(t *testing.T, _ *cluster.Cluster, s *sidecar) {
	v := newClaim("listed", "block")
	must(t, s.create(v))
	for _, digit := range []string{"1", "2"} {
		node := plugin.NodeID(strings.Repeat("long", 20), strings.Repeat(digit, 64))
		must(t, errOf(s.attach(v, node)))
		s.expectNodes(v, node)
	}
	must(t, s.detach(v, ""))
	s.expectNodes(v)
	must(t, s.delete(v))
}

// orphanedAttachment follows the advice for an attachment that has no VolumeAttachment, as after a restore
// of the cluster state. Kubernetes never detaches it, even if the node is tainted.
func orphanedAttachment(t *testing.T, c *cluster.Cluster, s *sidecar) {
	v := newClaim("orphaned", "block")
	must(t, errors.Join(s.create(v), errOf(s.attach(v, absentNode("former")))))
	err := errOf(s.attach(v, absentNode("current")))
	advice := regexp.MustCompile(`clusteradm (disk detach \S+ --host [\w.]+)`).FindStringSubmatch(fmt.Sprint(err))
	if advice == nil {
		t.Fatalf("the advice cannot remove the attachment: %v", err)
	}
	administer(t, c, strings.Replace(advice[1], "NODE", "former", 1)+" --yes")
	must(t, errors.Join(errOf(s.attach(v, absentNode("current"))), s.detach(v, ""), s.delete(v)))
}

// replacedClaim deletes a claim that takes the whole quota, and creates it again from its snapshot.
func replacedClaim(t *testing.T, c *cluster.Cluster, s *sidecar) {
	administer(t, c, "tenant create --quota 32M small "+s.token+"3")
	s = &sidecar{t: t, token: s.token + "3", socket: s.socket + "3"}
	s.start()
	old, restored := newClaim("db", "block"), newClaim("db", "block")
	must(t, s.create(old))
	snapshot, err := s.snapshot(old, "good")
	must(t, errors.Join(err, s.delete(old), s.delete(old)))
	refused(t, errOf(s.attach(old, absentNode("worker"))), codes.NotFound)
	restored.source = snapshot
	must(t, s.create(restored))
	if restored.id == old.id {
		t.Fatal("the new claim has the deleted volume")
	}
	must(t, errors.Join(s.deleteSnapshot(snapshot), s.delete(restored)))
	testwait.Until(t, "no volume remains", patience, func() error { return count(t, c, api.PathVolumes, 0) })
}

// bareHandle deletes a PersistentVolume whose handle has no owner.
func bareHandle(t *testing.T, _ *cluster.Cluster, s *sidecar) {
	v, bare := newClaim("bare", "block"), new(claim)
	must(t, s.create(v))
	bare.id, _, _ = strings.Cut(v.id, "@")
	refused(t, s.delete(bare), codes.FailedPrecondition)
	must(t, errors.Join(s.delete(v), s.delete(bare)))
}

// readersAndWriter attaches one volume as a ReadOnlyMany filesystem and as a ReadWriteMany device, in both orders.
func readersAndWriter(t *testing.T, _ *cluster.Cluster, s *sidecar) {
	device, filesystem := newClaim("device", "block"), newClaim("filesystem", "ext4")
	device.capability.AccessMode.Mode = csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
	filesystem.capability.AccessMode.Mode = csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY
	must(t, s.create(device))
	filesystem.id = device.id
	for _, order := range [][2]*claim{{device, filesystem}, {filesystem, device}} {
		for _, node := range []string{"worker0", "worker1"} {
			testwait.Until(t, "the volume is attached", patience, func() error {
				return errOf(s.attach(order[0], absentNode(node)))
			})
			refused(t, errOf(s.attach(order[1], absentNode("extra"))), codes.AlreadyExists)
		}
		testwait.Until(t, "the volume is detached", patience, func() error { return s.detach(device, "") })
	}
	must(t, s.delete(device))
}

// deniedNode checks which denials let a node discard its writes (SAFETY §4.12), and that the tenant cannot
// remove the record of a revocation.
func deniedNode(t *testing.T, c *cluster.Cluster, s *sidecar) {
	keyPEM, err := pki.NewHostKey()
	must(t, err)
	key, err := pki.ParseHostKey(keyPEM)
	v := newClaim("denied", "block")
	must(t, errors.Join(err, s.create(v)))
	published, err := s.attach(v, plugin.NodeID("denied", key.ID))
	must(t, err)
	a, err := plugin.ParseAttachment(published)
	must(t, err)
	cert, err := key.SelfSign(a.Cluster, a.Host, time.Now())
	must(t, err)
	node := api.HostToken{Name: a.Host, Addresses: a.Addresses, CAs: a.CAs, Cert: string(cert), Key: string(keyPEM)}
	tenant, err := token.Read(s.token)
	must(t, err)
	expectRevoked := func(caller api.HostToken, method, path string, noDisks bool) {
		t.Helper()
		client, err := token.Dial(caller, nil)
		must(t, err)
		defer client.Close()
		err = client.Do(t.Context(), method, path, nil, nil)
		if err == nil || api.AsError(err).Reason != api.ReasonRevoked || api.AsError(err).NoDisks != noDisks {
			t.Errorf("%s %s: got %#v, want the reason revoked and NoDisks %v", method, path, err, noDisks)
		}
	}

	strangerPEM, err := pki.NewHostKey()
	must(t, err)
	stranger, err := pki.ParseHostKey(strangerPEM)
	must(t, err)
	for _, name := range []string{a.Host, a.Host + "-absent"} { // an unknown key does not learn which hosts exist
		cert, err := stranger.SelfSign(a.Cluster, name, time.Now())
		must(t, err)
		expectRevoked(api.HostToken{Name: name, Addresses: a.Addresses, CAs: a.CAs, Cert: string(cert), Key: string(strangerPEM)},
			http.MethodGet, api.PathDisks, true)
	}

	must(t, errOf(s.attach(v, absentNode("denied")))) // replaces the key
	expectRevoked(node, http.MethodGet, api.PathDisks, false)
	must(t, errOf(s.attach(v, plugin.NodeID("denied", key.ID))))
	for _, h := range items[api.Host](t, c, api.PathHosts) {
		if h.Name == a.Host {
			must(t, errOf(api.Delete(t.Context(), c.Leader().API(), api.PathCredentials+"/"+h.Credential.ID)))
		}
	}
	expectRevoked(node, http.MethodGet, api.PathDisks, true)
	expectRevoked(tenant, http.MethodDelete, api.PathHosts+"/"+a.Host, false)
	must(t, errOf(api.Delete(t.Context(), c.Leader().API(), api.PathHosts+"/"+a.Host)))
	expectRevoked(node, http.MethodGet, api.PathDisks, true)
	testwait.Until(t, "the volume is deleted", patience, func() error { return s.delete(v) })
}

// removedNodes lets the records of the earlier scenarios' nodes expire, and then uses one of those nodes again.
func removedNodes(t *testing.T, c *cluster.Cluster, s *sidecar) {
	const hosts = api.PathHosts + "?q=tenant=k8s"
	v := newClaim("kept", "block")
	must(t, errors.Join(s.create(v), errOf(s.attach(v, absentNode("current")))))
	s.restart("--host-retention=1s")
	testwait.Until(t, "one host remains", patience, func() error { return count(t, c, hosts, 1) })
	s.expectNodes(v, absentNode("current"))
	must(t, errors.Join(s.detach(v, ""), errOf(s.attach(v, absentNode("former"))), s.detach(v, ""), s.delete(v)))
}
