package keyring

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
)

// pathSealingKey is the route on which other nodes fetch the sealing key. It is not for users.
const pathSealingKey = "/v1/cluster/sealing-key"

// Wanted returns the ID of the key with which records are sealed, or "" if nothing is sealed yet.
func Wanted(v machines.View) string {
	if k := v.Storage.SealingKey(); k != "" {
		return k
	}
	for _, d := range v.Fencing.Devices() {
		if d.Key != "" {
			return d.Key
		}
	}
	for _, r := range v.Members.State().Members {
		if r.Secret != nil {
			return r.Secret.Key
		}
	}
	if sealed := v.Services.Sealed(); len(sealed) > 0 {
		return sealed[0].Key
	}
	if sealed := v.Settings.Sealed(); len(sealed) > 0 {
		return sealed[0].Key
	}
	return voters.ArbiterKey(v)
}

// ClusterKey returns the key with which new secrets are sealed.
func (kr *Ring) ClusterKey(ctx context.Context) (seal.Key, error) {
	var want string
	kr.Cluster().Read(func(v machines.View) { want = Wanted(v) })
	return kr.SealingKey(ctx, want)
}

type sealingKeyRequest struct {
	ID string `json:"id"`
}

type sealingKeyReply struct {
	Key seal.Key `json:"key"`
}

var routeSealingKey = httpapi.NodeRoute[sealingKeyRequest, sealingKeyReply]("POST", pathSealingKey, api.ForMembers)

func (kr *Ring) sealingKeyHandler(_ context.Context, _ api.Principal, q sealingKeyRequest) (sealingKeyReply, error) {
	if c, _ := kr.Change(); c.Open() && q.ID == c.Sealing {
		// A holder of the old CA key could send this request under the name of any node.
		return sealingKeyReply{}, api.Errorf(api.CodeNotFound, "", "only the leader distributes the new encryption key during a key rotation")
	}
	id := kr.ID.Get()
	k := id.Sealing(q.ID)
	if q.ID == "" || len(k) == 0 {
		return sealingKeyReply{}, api.Errorf(api.CodeNotFound, "", "%s does not have the encryption key %s", kr.Self().Node, q.ID)
	}
	return sealingKeyReply{k}, nil
}

// SealingKey returns the key with the ID want, and fetches it from another node if this node does
// not have it. An empty want means that the cluster has no sealed secrets yet. SealingKey then
// returns this node's own key or generates one, which the other nodes fetch when they see the first
// sealed secret.
func (kr *Ring) SealingKey(ctx context.Context, want string) (seal.Key, error) {
	id := kr.ID.Get()
	if have := id.ClusterKey; len(have) > 0 && want == "" {
		return have, nil
	}
	if have := id.Sealing(want); len(have) > 0 {
		return have, nil
	}
	if want == "" {
		k, err := seal.New(rand.Reader)
		if err != nil {
			return nil, err
		}
		return k, kr.setSealingKey(k)
	}
	var errs []error
	for _, p := range kr.Peers() {
		if p.API == "" {
			continue
		}
		rep, err := api.Call(ctx, kr.Client(p), routeSealingKey, sealingKeyRequest{want})
		if err == nil && rep.Key.ID() != want {
			err = errors.New("the node sent a different key")
		}
		if err == nil {
			return rep.Key, kr.setSealingKey(rep.Key)
		}
		errs = append(errs, fmt.Errorf("%s: %w", p.Name, err))
	}
	return nil, api.Errorf(api.CodeUnreachable, "start clusterd on the other nodes",
		"fetch the encryption key %s for the cluster's secrets: no node provided it: %v", want, errors.Join(errs...))
}

// setSealingKey saves the key to disk before it is used.
func (kr *Ring) setSealingKey(k seal.Key) error {
	err := kr.ID.Amend(func(id *identity.Identity) bool {
		id.ClusterKey = k
		return true
	})
	if err != nil {
		return err
	}
	kr.NewSeal()
	return nil
}

// KeepSealingKey fetches the sealing key whenever the cluster's secrets need a key that this node
// does not have, and passes it on to the workers.
func (kr *Ring) KeepSealingKey(ctx context.Context) {
	for {
		_, _, next := kr.Cluster().Changed()
		var want string
		kr.Cluster().Read(func(v machines.View) { want = Wanted(v) })
		id := kr.ID.Get()
		if want != "" && len(id.Sealing(want)) == 0 {
			fctx, cancel := context.WithTimeout(ctx, 10*time.Second)
			_, err := kr.SealingKey(fctx, want)
			cancel()
			if err == nil {
				kr.Log.Info("received the encryption key for the cluster's secrets", zap.String("id", want))
				continue
			}
			if ctx.Err() == nil {
				kr.Log.Warn("cannot decrypt the cluster's secrets yet: the encryption key is missing", zap.Error(err))
			}
			if kr.Clock.Sleep(ctx, time.Second) != nil {
				return
			}
			continue
		}
		select {
		case <-next:
		case <-ctx.Done():
			return
		}
	}
}
