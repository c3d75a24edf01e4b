package verbs

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/durable"
	"github.com/blockhouse-san/blockhouse/internal/textfile"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

func init() { noun((*app).hostCmd) }

// hostTokenFile is where a host outside of the cluster keeps its token.
const hostTokenFile = "/etc/blockhouse/host.json"

func hostView() view[api.Host] {
	return view[api.Host]{
		kind: "Host",
		name: func(h api.Host) string { return h.Name },
		cols: []col[api.Host]{{head: "NAME", cell: func(h api.Host) string { return h.Name }}},
	}
}

func (a *app) hostCmd() *cobra.Command {
	create := a.verb("create NAME FILE", "let a host that is no node attach disks",
		func(ctx context.Context, args []string) error {
			name, file := args[0], args[1]
			if _, err := os.Lstat(file); err == nil {
				return api.Errorf(api.CodeExists, "rm "+file+", unless a host still needs it",
					"host token create: %s is there already", file)
			}
			csr, key, err := pki.NewCSR(name)
			if err != nil {
				return err
			}
			t, err := post[api.HostToken](ctx, a, api.PathHosts, api.HostCreate{Name: name, CSR: string(csr)})
			if err != nil {
				return err
			}
			t.Key = string(key)
			if err := writeToken(file, t); err != nil {
				return err
			}
			text := "%s lets %s attach disks. There: clusteradm disk attach VOLUME --token %s"
			return a.printDone(api.Done{Message: fmt.Sprintf(text, file, name, filepath.Base(file))}, "")
		})
	create.Long = `Make the token with which a host that is no node attaches disks, and may do nothing else. It
needs clusteradm, open-iscsi and multipath-tools, and reaches the nodes on port 7420. Keep
FILE secret. A new token for the same name ends the former one.`
	create.Example = "  clusteradm host token create web1 web1.token"
	create.ValidArgsFunction = nil

	list := a.verb("list", "list the hosts outside of the cluster that may attach disks",
		func(ctx context.Context, _ []string) error {
			l, err := get[api.List[api.Host]](ctx, a, api.PathHosts)
			if err != nil {
				return err
			}
			return printList(a, l, hostView())
		})
	remove := a.verb("remove NAME", "let a host attach no disks any more",
		func(ctx context.Context, args []string) error {
			d, err := a.delete(ctx, api.PathHosts+"/"+url.PathEscape(args[0]))
			if err != nil {
				return err
			}
			return a.printDone(d, "")
		})
	remove.ValidArgsFunction = complete(a, api.PathHosts, func(h api.Host) string { return h.Name })
	token := a.group(&cobra.Command{Use: "token", Short: "tokens of hosts that are no nodes"}, create)
	return a.group(&cobra.Command{Use: "host", Short: "hosts outside of the cluster that attach disks"}, token, list,
		remove)
}

func writeToken(file string, t api.HostToken) error {
	b, err := json.MarshalIndent(t, "", "  ")
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	return durable.WriteFile(file, append(b, '\n'), 0o600)
}

func readToken(file string) (t api.HostToken, err error) {
	b, err := textfile.ReadFile(file, textfile.MaxSecret)
	if err != nil {
		return t, err
	}
	if err := json.Unmarshal(b, &t); err != nil || len(t.Addresses) == 0 {
		return t, api.Errorf(api.CodeUsage, "clusteradm host token create NAME FILE, on a node",
			"%s is no token of a host", file)
	}
	return t, nil
}

// cluster is whom this host asks for its disks. It keeps a token.
func (a *app) cluster(ctx context.Context, file string) (hostdisk.Cluster, error) {
	c, err := a.hostClient(ctx, file, true)
	if err != nil {
		return nil, err
	}
	return hostdisk.Through(c), nil
}

// hostClient talks to the clusterd that runs here, or with a token to any node. keep: the token is for later
// commands, too.
func (a *app) hostClient(ctx context.Context, file string, keep bool) (*api.Client, error) {
	if file == "" && a.addr == "" {
		if _, err := os.Lstat(a.socket); errors.Is(err, fs.ErrNotExist) {
			file = hostTokenFile
		}
	}
	t, err := readToken(file)
	if file == "" || file == hostTokenFile && errors.Is(err, fs.ErrNotExist) {
		return a.client()
	}
	if err != nil {
		return nil, err
	}
	keys, err := pki.NewFiles([]byte(t.Cert), []byte(t.Key), []byte(t.CAs))
	if err != nil {
		return nil, api.Errorf(api.CodeUsage, "clusteradm host token create "+t.Name+" FILE, on a node", "%s: %v",
			file, err)
	}
	if keep && file != hostTokenFile {
		if err := writeToken(hostTokenFile, t); err != nil {
			return nil, err
		}
	}

	at := t.Addresses[0]
	for _, addr := range t.Addresses {
		c, err := (&net.Dialer{Timeout: 2 * time.Second}).DialContext(ctx, "tcp", addr)
		if err == nil {
			_ = c.Close()
			at = addr
			break
		}
	}
	a.cl = api.DialTLS(at, keys.ClientTLS(time.Now, pki.Want{Role: pki.Node}))
	return a.cl, nil
}
