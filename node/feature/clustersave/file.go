package clustersave

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/savefile"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// backupFile is an opened backup file from "clusteradm cluster save", together with what this node
// still has on disk about that cluster. A node that lost only its Raft log has newer information
// than the file: the current members and the current keys.
type backupFile struct {
	savefile.Head
	// state is the saved state. No other goroutine uses it.
	state *machines.Cluster
	// me is the record of this node in state.
	me members.Record
	// others are the other nodes, from the file and from own.
	others []localnode.Peer
	// own is the identity of this node in the cluster. It is nil if the node has lost it.
	own *identity.Identity
	// number is the node number in the certificate of this node, or 0.
	number int
	// keys are the keys with which the cluster is restored: those of the file or of this node,
	// whichever are newer.
	keys *keySet
	// fileKeys are the keys in the file.
	fileKeys *keySet
}

// keySet is one generation of the keys of the cluster, with a certificate for this node.
type keySet struct {
	ca      *pki.CA
	gossip  []byte
	sealing seal.Key
	files   *pki.Files
	// cert, key and trusted are the PEM files of a new certificate. They are nil for the keys that
	// this node has on disk.
	cert, key, trusted []byte
}

const otherFileHint = "clusteradm cluster recover FILE, with an undamaged backup file"

// decodeFile decrypts a backup file. The argument ifDamaged is the next step for a damaged file.
func decodeFile(file []byte, passphrase, ifDamaged string) (*backupFile, savefile.Keys, error) {
	h, k, state, err := savefile.Decode(file, passphrase)
	switch {
	case errors.Is(err, savefile.ErrPassphrase):
		return nil, k, api.Errorf(api.CodeDenied, "", "open the backup file: %v", err)
	case errors.Is(err, savefile.ErrNewer):
		return nil, k, api.Errorf(api.CodeRefused, "upgrade clusterd on this node first", "open the backup file: %v", err)
	case errors.Is(err, savefile.ErrNotSaved):
		return nil, k, api.Errorf(api.CodeUsage, "", "open the backup file: %v", err)
	case err != nil:
		return nil, k, api.Errorf(api.CodeRefused, ifDamaged, "open the backup file: %v", err)
	}
	s := &backupFile{Head: h}
	if s.state, err = machines.New(zap.NewNop()); err != nil {
		return nil, k, err
	}
	if err := s.state.Restore(io.NopCloser(bytes.NewReader(state))); err != nil {
		return nil, k, api.Errorf(api.CodeRefused, "upgrade clusterd on this node first",
			"read the cluster state in the backup file: %v", err)
	}
	return s, k, nil
}

// openFile checks everything about a file that can be checked without a cluster.
func (re *Restorer) openFile(q api.Restore) (*backupFile, error) {
	if err := q.Validate(); err != nil {
		return nil, err
	}
	if repo.IsSave(q.File) {
		return nil, api.Errorf(api.CodeUsage, "clusteradm cluster recover FILE, with a file of clusteradm cluster save",
			"the file is from a backup repository, so it does not have the keys with which the nodes authenticate each other")
	}
	s, k, err := decodeFile(q.File, q.Passphrase, otherFileHint)
	if err != nil {
		return nil, err
	}

	var voters []string
	s.state.Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if keyring.Signs(r.Roles) {
				voters = append(voters, r.Name)
			}
			if r.Name == re.Config.Name {
				s.me = r
			} else {
				s.others = append(s.others, localnode.PeerOf(r.Name, r.Addresses))
			}
		}
	})
	if !slices.Contains(voters, re.Config.Name) || re.Config.Roles.Witness || !re.Config.Roles.Voter {
		return nil, api.Errorf(api.CodeRefused,
			"set name in clusterd.toml to the name of the node that this machine replaces, and restart clusterd",
			"this node is named %s, but cluster %s can only be restored on one of its voters: %s", re.Config.Name, s.Cluster,
			strings.Join(voters, ", "))
	}
	if s.fileKeys, err = s.keysOfFile(k, re.Clock.Wall()); err != nil {
		return nil, err
	}
	s.keys = s.fileKeys
	return s, re.addLocalState(s)
}

// keysOfFile returns the keys in the file, with a new certificate for this node.
func (s *backupFile) keysOfFile(k savefile.Keys, now time.Time) (_ *keySet, err error) {
	set := &keySet{gossip: k.Gossip, sealing: k.Sealing, trusted: []byte(k.Trusted)}
	if set.ca, err = pki.ParseCA([]byte(k.Authority), []byte(k.AuthorityKey)); err != nil {
		return nil, fmt.Errorf("read the certificate authority in the backup file: %w", err)
	}
	if set.cert, set.key, err = set.ca.Issue(pki.Node, s.me.Name, now); err != nil {
		return nil, err
	}
	if set.files, err = pki.NewFiles(set.cert, set.key, set.trusted); err != nil {
		return nil, err
	}
	change, err := s.keyChange()
	if err != nil {
		return nil, err
	}
	return set, set.files.WithSuccession([]byte(change.Succession))
}

func (s *backupFile) keyChange() (identity.Change, error) {
	var text string
	s.state.Read(func(v machines.View) { text = voters.Setting(v, identity.Setting).Value })
	return identity.ParseChange(text)
}

// addLocalState adds to s what this node still has on disk of the same cluster.
func (re *Restorer) addLocalState(s *backupFile) error {
	id, known, err := identity.Load(re.Config.DataDir)
	if err != nil || !known || id.UUID != s.UUID || id.Node != s.me.Name {
		return err
	}
	s.own = &id
	for _, p := range id.Peers {
		if i := slices.IndexFunc(s.others, func(o localnode.Peer) bool { return o.Name == p.Name }); i >= 0 {
			s.others[i] = p
		} else {
			s.others = append(s.others, p)
		}
	}

	own := &keySet{gossip: id.GossipKey, sealing: id.ClusterKey}
	if own.files, err = pki.LoadFiles(re.pkiDir()); err != nil {
		return err
	}
	s.number = own.files.ID.Number
	if own.ca, err = pki.LoadCA(re.pkiDir()); err != nil {
		re.Log.Warn("cannot load this node's certificate authority; restoring with the one in the backup file", zap.Error(err))
		return nil
	}
	switch {
	case identity.SignedBy(own.files.Leaf(), s.fileKeys.ca.Cert):
		own.sealing = s.fileKeys.sealing // the same generation; a node may lack this key
		s.keys, s.fileKeys = own, own
	case own.newerThan(s.fileKeys) && !mutation.Off(mutation.RollbackRevokes):
		s.keys = own
	}
	return nil
}

// wasRemoved reports whether this node remembers the removal of the machine with that certificate.
func (s *backupFile) wasRemoved(id pki.Identity) bool {
	if s.own == nil {
		return false
	}
	_, gone := s.own.Superseded(id.Name, id.Key)
	return gone
}

// newerThan reports whether k replaced other in a key rotation. Rotations before cluster format 3
// left no succession record. In that case the CA that expires later is the newer one.
func (k *keySet) newerThan(other *keySet) bool {
	if _, retired := k.files.Retired(other.files.Leaf()); retired {
		return true
	}
	_, retired := other.files.Retired(k.files.Leaf())
	return !retired && !k.ca.Cert.NotAfter.Before(other.ca.Cert.NotAfter)
}

// noMachine is a members.Record.Key that no certificate has.
var noMachine = strings.Repeat("0", 64)

// rollBack turns the saved state into the start of a new Raft log. It applies the later changes
// that this node has on disk, so that removed machines and rotated keys stay revoked (SAFETY
// §6.17).
func (s *backupFile) rollBack(o api.RollbackOptions, now time.Time) (state []byte, err error) {
	var before []members.Record
	s.state.Read(func(v machines.View) { before = v.Members.State().List() })
	if err := errors.Join(s.recordOwnKeys(), s.adoptKeys(now),
		s.state.RollBack(voters.RollbackOf(o, true, now), 0)); err != nil {
		return nil, err
	}
	if s.own == nil || mutation.Off(mutation.RollbackRevokes) {
		return s.state.Encode()
	}
	s.state.Read(func(v machines.View) {
		for _, r := range before {
			successor, gone := s.own.Superseded(r.Name, r.Key)
			replacedByMe := r.Name == s.me.Name && s.number != 0 && s.number != r.Index
			if replacedByMe {
				successor = identity.Signer{Key: s.keys.files.ID.Key}
			} else if !gone {
				continue
			}
			v.Members.Rebind(r.Name, cmp.Or(successor.Key, noMachine))
			_, e := v.Fencing.Apply(v.Index,
				&fencing.WaysSet{Ways: fencing.Ways{Node: r.Name}, Version: v.Fencing.Ways(r.Name).Changed})
			if successor.Name != "" && e == nil { // it reports its other addresses with its first lease
				at := members.Addresses{API: successor.API, Raft: successor.Raft}
				_, e = v.Members.Apply(v.Index,
					&members.SetAddresses{Node: r.Name, Addresses: at, InitiatorName: r.InitiatorName})
			}
			err = errors.Join(err, e)
		}
	})
	if err != nil {
		return nil, err
	}
	return s.state.Encode()
}

// adoptKeys changes the saved state as the key rotations since the save did, so that the keys and
// certificates that they revoked stay revoked (SAFETY §6.17).
func (s *backupFile) adoptKeys(now time.Time) error {
	if s.keys == s.fileKeys {
		return nil
	}
	last, err := s.keyChange()
	if err != nil {
		return err
	}
	change, err := identity.Change{Number: last.Number + 1, Phase: identity.Done, Began: now,
		CA:     string(pki.EncodeCAs(s.keys.ca.Cert)),
		Gossip: identity.ID(s.keys.gossip), Sealing: s.keys.sealing.ID(), Succession: string(s.keys.files.Succession())}.Text()
	if err != nil {
		return err
	}
	s.state.Read(func(v machines.View) {
		if err = keyring.PinMasterKey(v, s.fileKeys.sealing); err != nil {
			return
		}
		var cmd members.Reseal
		if cmd, err = identity.Reseal(v.Members.Sealed(), func(string) seal.Key { return s.fileKeys.sealing },
			s.keys.sealing); err == nil {
			_, err = v.Members.Apply(v.Index, &cmd)
		}
		v.Settings.Overwrite(identity.Setting, change)
	})
	return err
}

// save stores a new certificate and the key of the authority in dir, which is empty.
func (k *keySet) save(dir string) error {
	return errors.Join(k.ca.Save(dir), identity.SaveSuccession(dir, k.files.Succession()),
		pki.SaveFiles(dir, k.cert, k.key, k.trusted))
}

func (re *Restorer) pkiDir() string { return filepath.Join(re.Config.DataDir, "pki") }
