package control

import (
	"context"
	"crypto/rand"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/feature/join"
	"github.com/blockhouse-san/blockhouse/node/feature/migration"
	"github.com/blockhouse-san/blockhouse/node/feature/notify"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// clusterRE matches a valid cluster name. The name must be valid before the colon of a lock table
// name (mkfs.gfs2 3.5.0). It uses the same characters as a node name, because names appear in
// certificates.
var clusterRE = regexp.MustCompile(`^[a-z0-9][a-z0-9_-]{0,31}$`)

// init creates a new cluster with this node as its first member.
func (d *Daemon) init(ctx context.Context, _ api.Principal, q api.Init) (api.Done, error) {
	if !clusterRE.MatchString(q.Cluster) {
		return api.Done{}, api.Errorf(api.CodeUsage, "",
			"invalid cluster name %q: must be 1 to 32 characters from a-z, 0-9, '-' and '_', "+
				"because it is used in GFS2 lock table names", q.Cluster)
	}
	if d.cfg.Roles.Witness {
		return api.Done{}, api.Errorf(api.CodeUsage, "clusteradm join HOST:PORT",
			"a witness cannot create a cluster; it can only join an existing one")
	}
	if q.Replicas < 0 || q.Replicas > status.MaxReplicas {
		return api.Done{}, api.Errorf(api.CodeUsage, "clusteradm init --help",
			"invalid number of replicas %d: must be 1 to %d", q.Replicas, status.MaxReplicas)
	}
	host, warning, err := d.firstHost(q.Cluster, q.Address)
	if err != nil {
		return api.Done{}, err
	}
	if err := d.refuseForeignAddress(ctx, host); err != nil {
		return api.Done{}, err
	}
	if err := d.clearLeftovers(); err != nil {
		return api.Done{}, err
	}
	id := identity.Identity{Cluster: q.Cluster, UUID: uuid.NewString(), Node: d.cfg.Name, Incarnation: 1,
		Host: host, Founding: true, FoundingReplicas: q.Replicas, GossipKey: make([]byte, 32)}
	d.recordAddress(&id)
	if _, err := rand.Read(id.GossipKey); err != nil {
		return api.Done{}, fmt.Errorf("generate the gossip key: %w", err)
	}
	key, err := seal.New(rand.Reader)
	if err != nil {
		return api.Done{}, err
	}
	id.ClusterKey = key
	ca, err := pki.NewCA(id.UUID, d.clock.Wall())
	if err != nil {
		return api.Done{}, err
	}
	cert, certKey, err := ca.Issue(pki.Node, d.cfg.Name, d.clock.Wall())
	if err != nil {
		return api.Done{}, err
	}
	caPEM, _, err := ca.Encode()
	if err != nil {
		return api.Done{}, err
	}
	if err := errors.Join(ca.Save(pkiDir(d.cfg)), pki.SaveFiles(pkiDir(d.cfg), cert, certKey, caPEM)); err != nil {
		return api.Done{}, err
	}
	// The identity is saved last. Without it, the next start treats the setup as unfinished and
	// starts over.
	if err := id.Save(d.cfg.DataDir); err != nil {
		return api.Done{}, err
	}
	if err := d.open(id); err != nil {
		return api.Done{}, err
	}
	m := d.member()
	if err := m.raft.Bootstrap(); err != nil {
		return api.Done{}, err
	}
	return d.becomeMember(ctx, m, "cluster "+q.Cluster+" created; this node is its first member", warning)
}

// becomeMember waits for the first lease, and returns the response to init or join.
func (d *Daemon) becomeMember(ctx context.Context, m *member, msg, warning string) (api.Done, error) {
	done, err := d.firstLease(ctx, m, msg+", with the address "+localnode.WithoutPort(m.raftAddress))
	done.Warning = warning
	return done, err
}

// firstLease waits until this node holds a lease, which shows that its membership is established.
func (d *Daemon) firstLease(ctx context.Context, m *member, msg string) (api.Done, error) {
	ctx, cancel := context.WithTimeout(ctx, httpapi.Timeout)
	defer cancel()
	for {
		m.mu.Lock()
		ok := m.mu.caughtUp && m.mu.lease > d.clock.Now()
		m.mu.Unlock()
		if ok && !m.identity().Founding { // member.recordNewCluster has finished
			return api.Done{APIVersion: api.Version, Index: m.cluster.Index(), Message: msg}, nil
		}
		if d.clock.Sleep(ctx, 20*time.Millisecond) != nil {
			return api.Done{}, api.Errorf(api.CodeTimeout, "clusteradm status",
				"this node is set up, but has not received a lease from the leader yet")
		}
	}
}

// clusterFiles lists the entries of data_dir, other than the identity, that belong to the node's
// current cluster and are invalid in any other. Volumes and their data are not included, so they
// are kept.
var clusterFiles = []string{"raft", "pki", "standing.json", "cuts.json", "stopped", "leased", notify.File,
	migration.StoppedFile}

// clearLeftovers removes the files of an unfinished init or join. Without an identity they
// cannot have been used, so that is safe. It returns an error if the node has an identity.
func (d *Daemon) clearLeftovers() error {
	if _, known, err := identity.Load(d.cfg.DataDir); err != nil || known {
		return errors.Join(err, api.Errorf(api.CodeExists, "clusteradm status", "this node already belongs to a cluster"))
	}
	for _, n := range clusterFiles {
		if err := os.RemoveAll(filepath.Join(d.cfg.DataDir, n)); err != nil {
			return fmt.Errorf("remove the files of an unfinished init or join: %w", err)
		}
	}
	return d.standing.Update(func(s *voters.QuorumState) { *s = voters.QuorumState{} })
}

// join makes this node a member of an existing cluster.
func (d *Daemon) join(ctx context.Context, _ api.Principal, q api.Join) (api.Done, error) {
	tok, err := pki.ParseToken(q.Token)
	if err != nil {
		return api.Done{}, api.Errorf(api.CodeUsage, "clusteradm token create, on a member", "%v", err)
	}
	if err := d.clearLeftovers(); err != nil {
		return api.Done{}, err
	}
	csr, key, err := pki.NewCSR(d.cfg.Name)
	if err != nil {
		return api.Done{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, httpapi.Timeout)
	defer cancel()
	req := join.Request{Request: uuid.NewString(), Token: tok.ID, Proof: tok.SecretSHA256(), CSR: string(csr),
		Node: d.newNode(identity.Identity{})}
	// The cluster's targets are not known yet, so they are recognized by their disks.
	if req.Clean, err = kernelstate.VerifyNodeClean(d.cfg, d.bootID, nil); err != nil {
		d.log.Info("cannot verify that no mounts, lockspaces or sessions of an earlier membership remain", zap.Error(err))
		req.Clean = kernelstate.Proof{}
	}
	j := d.newJoiner(tok, q.Address)
	defer j.client.Close()
	host, warning, err := j.chooseAddress(ctx, &req)
	if err != nil {
		return api.Done{}, err
	}
	rep, err := callMember(ctx, j, join.RouteJoin, req) // a repeated request has the same ID, so it is the same join
	if err != nil {
		return api.Done{}, err
	}
	caPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: j.ca.Load().Raw})
	files, err := pki.NewFiles([]byte(rep.Cert), key, caPEM)
	if err == nil {
		err = join.RefuseOldCluster(ctx, q.Address, &rep, files, d.clock.Wall)
	}
	if err != nil {
		return api.Done{}, err
	}
	if rep.CAKey != "" {
		full, err := pki.ParseCA(caPEM, []byte(rep.CAKey))
		if err != nil {
			return api.Done{}, fmt.Errorf("join: parse the certificate authority received from the cluster: %w", err)
		}
		if err := full.Save(pkiDir(d.cfg)); err != nil {
			return api.Done{}, err
		}
	}
	if err := pki.SaveFiles(pkiDir(d.cfg), []byte(rep.Cert), key, caPEM); err != nil {
		return api.Done{}, err
	}
	if err := d.standing.Update(func(s *voters.QuorumState) { s.Incarnation = rep.Life }); err != nil {
		return api.Done{}, err
	}
	id := identity.Identity{Cluster: rep.Cluster, UUID: rep.UUID, Node: d.cfg.Name, Incarnation: rep.Incarnation,
		GossipKey: rep.GossipKey, ClusterKey: rep.ClusterKey, Peers: rep.Peers, Host: host}
	d.recordAddress(&id)
	if err := id.Save(d.cfg.DataDir); err != nil {
		return api.Done{}, err
	}
	if err := d.open(id); err != nil {
		return api.Done{}, err
	}
	return d.becomeMember(ctx, d.member(), "this node is a member of cluster "+rep.Cluster, warning)
}
