package e2e

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/arbiter"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testreceiver"
	"github.com/blockhouse-san/blockhouse/node/core/savefile"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// canaries are the distinctive values that a test has planted, by the input that got them.
type canaries map[string]string

// plant returns a new value. It has 16 characters, which every kind of secret accepts.
func (c canaries) plant(input string) string {
	c[input] = "zq" + rand.Text()[:14]
	return c[input]
}

// encodings returns the forms in which a value can appear inside other data.
func encodings(value string) [][]byte {
	digits := hex.EncodeToString([]byte(value))
	out := [][]byte{[]byte(value), []byte(strings.ToLower(value)), []byte(digits), []byte(strings.ToUpper(digits))}
	for skip := range 3 { // one of these starts at the boundary of a base64 group
		whole := []byte(value[skip : skip+(len(value)-skip)/3*3])
		out = append(out, base64.StdEncoding.AppendEncode(nil, whole), base64.URLEncoding.AppendEncode(nil, whole))
	}
	return out
}

// packedInBase64 matches base64 that begins with the header of gzip.
var packedInBase64 = regexp.MustCompile(`H4sI[A-Za-z0-9+/]+`)

// find returns the inputs whose values are in data, or in a gzip stream inside it.
func (c canaries) find(data []byte) (inputs []string) {
	for input, value := range c {
		if slices.ContainsFunc(encodings(value), func(form []byte) bool { return bytes.Contains(data, form) }) {
			inputs = append(inputs, input)
		}
	}
	for _, text := range packedInBase64.FindAll(data, -1) {
		packed, _ := base64.RawStdEncoding.AppendDecode(nil, text) // the part before an error counts
		inputs = append(inputs, c.find(packed)...)
	}
	for rest := data; ; rest = rest[1:] {
		i := bytes.Index(rest, []byte("\x1f\x8b\x08"))
		if i < 0 {
			return inputs
		}
		rest = rest[i:]
		if z, err := gzip.NewReader(bytes.NewReader(rest)); err == nil {
			plain, _ := io.ReadAll(z) // the part before an error counts
			inputs = append(inputs, c.find(plain)...)
		}
	}
}

func TestCanariesAreFoundInEveryEncoding(t *testing.T) {
	t.Parallel()
	c := canaries{}
	value := c.plant("input")
	for _, prefix := range []string{"", "a", "ab"} {
		text := []byte(prefix + value + strings.Repeat("compressible", 50))
		var packed bytes.Buffer
		z := gzip.NewWriter(&packed)
		if _, err := z.Write(text); err != nil || z.Close() != nil {
			t.Fatal(err)
		}
		for _, data := range []string{string(text), hex.EncodeToString(text), base64.StdEncoding.EncodeToString(text),
			packed.String(), base64.StdEncoding.EncodeToString(packed.Bytes())} {
			if len(c.find([]byte("head "+data+" tail"))) == 0 {
				t.Errorf("the value is not found in %q", data)
			}
		}
	}
	if found := c.find([]byte(canaries{}.plant("other"))); len(found) > 0 {
		t.Errorf("another value counts as %q", found)
	}
}

// savedState returns the decrypted cluster state of a saved cluster.
func savedState(t *testing.T, file, passphrase string) []byte {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	_, _, state, err := savefile.Decode(b, passphrase)
	if err != nil {
		t.Fatal(err)
	}
	return state
}

// leakSearch plants secrets in a cluster, and searches for them in everything that the cluster
// emits.
type leakSearch struct {
	canaries
	t *testing.T
	c *cluster.Cluster
	// node receives the commands. It is not the leader at first, so that the requests are
	// forwarded.
	node *cluster.Node
	// objects caches the names that pathsOf uses.
	objects []string
}

func (s *leakSearch) check(where string, data []byte) {
	s.t.Helper()
	for _, input := range s.find(data) {
		at := max(0, bytes.Index(data, []byte(s.canaries[input])))
		s.t.Errorf("%s contains the %s: %q", where, input, data[max(0, at-150):min(len(data), at+100)])
	}
}

// run runs clusteradm, checks its output, and reports whether it succeeded.
func (s *leakSearch) run(n *cluster.Node, args ...string) (output string, ok bool) {
	s.t.Helper()
	cmd := exec.CommandContext(s.t.Context(), filepath.Join(cluster.Bin(s.t), "clusteradm"), args...)
	cmd.Env = append(os.Environ(), "BLOCKHOUSE_SOCKET="+filepath.Join(n.Run, "clusterd.sock"))
	out, err := cmd.CombinedOutput()
	s.check(fmt.Sprintf("the output of %q", args), out)
	return string(out), err == nil
}

func (s *leakSearch) expect(success bool, format string, a ...any) string {
	s.t.Helper()
	line := fmt.Sprintf(format, a...)
	out, ok := s.run(s.node, strings.Fields(line)...)
	if ok != success || strings.Contains(out, "unknown flag") || strings.Contains(out, "unknown command") {
		s.t.Errorf("clusteradm %s: success is %v, want %v\n%s", line, ok, success, out)
	}
	return out
}

func (s *leakSearch) accepted(format string, a ...any) string {
	s.t.Helper()
	return s.expect(true, format, a...)
}

func (s *leakSearch) refused(format string, a ...any) string {
	s.t.Helper()
	return s.expect(false, format, a...)
}

// file returns a file that contains a new value.
func (s *leakSearch) file(input string) string { return writeTemp(s.t, s.plant(input)) }

// request sends a request over the socket of a node, and returns the status and the body.
func (s *leakSearch) request(n *cluster.Node, method, path string, body []byte) (int, []byte) {
	s.t.Helper()
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(n.Run, "clusterd.sock"))
		}}}
	q, err := http.NewRequestWithContext(s.t.Context(), method, "http://clusterd"+path, bytes.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}
	r, err := client.Do(q)
	if err != nil {
		s.t.Fatal(err)
	}
	defer r.Body.Close()
	answer, err := io.ReadAll(r.Body)
	if err != nil {
		s.t.Fatal(err)
	}
	s.check(method+" "+path+" on "+n.Name, answer)
	return r.StatusCode, answer
}

// TestNoSecretLeaks plants a value in every secret input, both in accepted and in refused requests.
// It then searches all output, routes, logs, process arguments, backups and directories. Only the
// commands that exist to print a secret may do so.
func TestNoSecretLeaks(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	agent := installTalkativeAgent(t)
	testproc.Need(t, "fence_dummy", "fence_ipmilan")
	c := cluster.New(t, 2)
	s := &leakSearch{canaries: canaries{}, t: t, c: c, node: c.Nodes[1]}
	s.plantInConfiguration()
	c.Start()
	c.Nodes[0].Init()

	s.plantJoinTokens()
	s.plantArbiterSecrets()
	s.plantStorageSecrets()
	s.plantCredentials()
	s.plantFenceSecrets()
	s.plantServiceSecrets(agent)
	s.plantImportedSecrets(agent)
	s.plantReceiverSecrets()
	repository := t.TempDir() + " --passphrase-file " + s.file("passphrase of a repository")
	s.accepted("backup repository add vault %s", repository)
	s.plantInEveryRequest()
	s.searchFiles(".memory.json") // the rotation must not be what removes a value
	s.accepted("cluster rotate-keys --yes")
	saved := filepath.Join(c.Dir, "saved")
	s.accepted("cluster save %s --passphrase-file %s", saved, s.file("backup passphrase"))
	s.refused("init --restore %s --passphrase-file %s", saved, s.file("passphrase of a refused restore"))
	s.check("the decrypted backup", savedState(t, saved, s.canaries["backup passphrase"]))

	s.searchRoutes()
	s.searchCommands()
	s.searchAsLowerRoles()
	s.writeBundles() // searchFiles unpacks them
	s.searchProcesses()
	s.searchRecoveredSite(repository)
	s.searchFiles(".memory.json", shellArguments)

	// The search would have found the values, and the cluster still has them.
	found := s.find(admOn(t, s.node, "config", "export", "--secrets"))
	for _, input := range []string{"fence password", "password in a fence option", "imported fence password",
		"service password", "service parameter from a file", "imported service password", "database option",
		"variable in a command line", "option in a command line", "database passphrase"} {
		if !slices.Contains(found, input) {
			t.Errorf("config export --secrets lacks the %s", input)
		}
	}
}

func (s *leakSearch) plantJoinTokens() {
	first := s.c.Nodes[0]
	create := func(input string) string {
		token := strings.TrimSpace(string(admOn(s.t, first, "token", "create", "-q")))
		s.canaries[input] = strings.Split(token, "-")[2] // the other parts are public
		return token
	}
	revoked := create("revoked join token")
	admOn(s.t, first, "token", "revoke", fmt.Sprint(listItems(s.t, first, "token", "list")[0]["id"]))
	s.refused("join %s@%s", revoked, first.IP)
	s.refused("join %s@%s", s.plant("malformed join token"), first.IP)
	s.refused("join %s", revoked) // the address is missing
	s.refused("join %s@%s:port", revoked, first.IP)
	s.accepted("join %s --token-file %s", first.IP, writeTemp(s.t, create("join token")))
	create("unused join token")
	allOnline(s.c, first)
}

func (s *leakSearch) plantArbiterSecrets() {
	dir, ip := s.t.TempDir(), s.c.Spare()
	config := writeTemp(s.t, fmt.Sprintf("name = 'arbiter'\ndata_dir = %q\nrun_dir = %q\n[listen]\narbiter = '%s:7423'",
		dir, dir, ip))
	testproc.Start(s.t, testproc.Spec{Name: "arbiter", LogDir: s.c.Dir,
		Args: []string{filepath.Join(cluster.Bin(s.t), "clusterd"), "--arbiter", "--config", config}}).MustWaitFor(s.t,
		"arbiter started", time.Minute)
	file := filepath.Join(dir, "arbiter", arbiter.TokenFile)
	token, err := os.ReadFile(file)
	if err != nil {
		s.t.Fatal(err)
	}
	s.canaries["arbiter token"] = strings.Split(string(token), "-")[2]

	s.refused("quorum two-node --arbiter %s --token-file %s", ip, s.file("malformed arbiter token"))
	s.refused("quorum two-node --arbiter iscsi://u%%%s@%s/iqn.2001-05.com.example:a/0", s.plant("password of an arbiter LUN"), ip)
	s.refused("quorum two-node --arbiter https://u:%s@%s/", s.plant("password in an invalid arbiter URL"), ip)
	s.accepted("quorum two-node --arbiter %s --token-file %s", ip, file)
}

func (s *leakSearch) plantStorageSecrets() {
	s.accepted("account create alice --secret-file %s", s.file("CHAP secret"))
	s.refused("account create alice --secret-file %s", s.file("CHAP secret of a duplicate account"))
	s.accepted("compat tgtadm --lld iscsi --op new --mode account --user bob --password %s", s.plant("tgtadm password"))
	s.accepted("compat ietadm --op new --user --params IncomingUser=carol,Password=%s", s.plant("ietadm password"))
	targets := writeTemp(s.t,
		fmt.Sprintf("<target iqn.2026-01.com.example:t>\nincominguser dave %s\noutgoinguser erin %s\n</target>",
			s.plant("incoming secret in targets.conf"), s.plant("outgoing secret in targets.conf")))
	s.accepted("compat tgt-admin --conf %s --execute --pretend --verbose", targets)

	nowhere := s.c.Spare()
	for i, store := range []string{"nbd://u:%s@%s/disk", "nbd://%[2]s/disk?password=%[1]s",
		"iscsi://u%%%s@%s/iqn.2001-05.com.example:a/0"} {
		store = fmt.Sprintf(store, s.plant(fmt.Sprint("password in store URL ", i)), nowhere)
		s.refused("volume create bad --store %s", store)
		body, _ := json.Marshal(api.VolumeCreate{Name: "bad", Store: store}) // it has only strings and numbers
		if status, _ := s.request(s.node, http.MethodPost, api.PathVolumes, body); status == http.StatusOK {
			s.t.Errorf("the store %s is accepted", store)
		}
	}
	s.refused("compat fsck-gfs -n iscsi://u%%%s@%s/iqn.2001-05.com.example:a/0", s.plant("password in a device URL"), nowhere)

	// The cluster generates the following secrets.
	s.accepted("volume create data --size 4MiB --replicas 1")
	if _, err := api.Post[api.Done](s.t.Context(), s.node.API(), api.PathNodeSecrets,
		api.NodeSecretSet{All: true, On: true}); err != nil {
		s.t.Fatal(err)
	}
	for _, n := range s.c.Nodes {
		s.c.Wait(n.Name+" has a secret", time.Minute, func() (bool, string) {
			own, err := api.Get[api.NodeSecret](s.t.Context(), n.API(), api.PathNodeSecret)
			s.canaries["CHAP secret of "+n.Name] = own.Secret
			return err == nil && own.Secret != "", fmt.Sprint(err)
		})
	}
	grant, err := api.Post[api.DiskGrant](s.t.Context(), s.node.API(), api.PathDisks,
		api.DiskAttach{Volume: "data", Host: "printed"})
	if err != nil || grant.Secret == "" {
		s.t.Fatalf("the grant of a disk has no secret: %v", err)
	}
	s.canaries["CHAP secret of a disk"] = grant.Secret
}

// plantCredentials takes the private keys of a host, a tenant and a user as canaries.
func (s *leakSearch) plantCredentials() {
	dir := s.t.TempDir()
	take := func(input, pem string) {
		s.canaries[input] = strings.Split(pem, "\n")[1][48:] // the beginning is the same in all keys
	}
	for name, command := range map[string]string{"web1": "host token create", "team": "tenant create --quota 1G"} {
		s.accepted("%s %s %s", command, name, filepath.Join(dir, name))
		var token api.HostToken
		readJSON(s.t, filepath.Join(dir, name), &token)
		take("key in the token of "+name, token.Key)
	}
	s.accepted("user create monitor %s --role viewer", filepath.Join(dir, "monitor"))
	files, _ := filepath.Glob(filepath.Join(dir, "monitor", "*.key")) // the pattern is valid
	if len(files) != 1 {
		s.t.Fatalf("the user has the keys %q", files)
	}
	key, err := os.ReadFile(files[0])
	if err != nil {
		s.t.Fatal(err)
	}
	take("key of a user", string(key))
}

// plantReceiverSecrets adds receivers whose servers refuse every notification and echo the secrets.
func (s *leakSearch) plantReceiverSecrets() {
	hook := testreceiver.NewWebhook(s.t)
	hook.Status.Store(http.StatusForbidden)
	mail := testreceiver.NewMailServer(s.t, testreceiver.MailOptions{TLS: "tls", User: "u", Mechanism: "PLAIN"})
	s.accepted("notify add webhook hook --delay 1s --ca-file %s --url-file %s --token-file %s", writeTemp(s.t, hook.CA),
		writeTemp(s.t, hook.URL+"/"+s.plant("webhook URL")), s.file("webhook token"))
	s.accepted("notify add email mail --delay 1s --tls tls --server %s --ca-file %s --from a@example.com --to b@example.com "+
		"--user u --password-file %s", mail.Address, writeTemp(s.t, mail.CA), s.file("mail password"))
	s.refused("notify add webhook x --url-file %s", s.file("invalid webhook URL"))
	s.refused("notify add webhook x %s/%s", hook.URL, s.plant("webhook URL on the command line"))
	s.refused("notify add email x --server u:%s@%s --from a@example.com --to b@example.com",
		s.plant("password in a mail server"), mail.Address)
	s.refused("notify test hook")
	s.refused("notify test mail")
}

func (s *leakSearch) plantFenceSecrets() {
	s.accepted("fence device add bmc fence_ipmilan --set ip=%s --secret-file password=%s", s.c.Spare(), s.file("fence password"))
	s.refused("fence device add bmc fence_ipmilan --secret-file password=%s", s.file("password of a duplicate fence device"))
	s.refused("fence device add x fence_ipmilan --set password=%s", s.plant("fence password on the command line"))
	s.refused("fence device add x fence_ipmilan --set unknown=1 --secret-file password=%s",
		s.file("password of an invalid fence device"))
	s.accepted("fence device add url fence_dummy --set status_file=/nonexistent/x?password=%s",
		s.plant("password in a fence option"))
	body, _ := json.Marshal(api.FenceMethods{Node: "n1", Methods: []api.FenceMethod{{Name: "m", // it has only strings and numbers
		Uses: []api.FenceUse{{Device: "bmc", Params: map[string]string{"password": s.plant("password in a fence method")}}}}}})
	if status, _ := s.request(s.node, http.MethodPost, api.PathFenceMethods, body); status == http.StatusOK {
		s.t.Error("a fence method with a password is accepted")
	}
}

func (s *leakSearch) plantServiceSecrets(agent talkativeAgent) {
	ocf := func(input string) string { return "--nodes n2 --ocf " + agent.name + ",passwd=" + s.plant(input) }
	s.accepted("service add app %s --secret-file talk:license=%s", ocf("replaced service password"),
		s.file("service parameter from a file"))
	s.accepted("service edit app --set talk:passwd=%s --set talk:dsn=mysql://u:%s@db/x", s.plant("service password"),
		s.plant("password in a service URL"))
	if err := os.WriteFile(filepath.Join(agent.dir, "speak"), nil, 0o600); err != nil {
		s.t.Fatal(err)
	}
	s.c.Wait("the output of the daemon is logged", time.Minute, func() (bool, string) {
		return strings.Contains(s.node.Logs(), "the daemon uses"), "it is not in the log"
	})

	for _, action := range []string{"validate-all", "start"} {
		out := s.refused("service add fails-%s %s,fail=%[1]s", action, ocf("password of a failing "+action))
		if !strings.Contains(out, "cannot log in with ***") {
			s.t.Errorf("the failure of %s lacks the agent's reason: %s", action, out)
		}
	}
	s.refused("service add app %s", ocf("password of a duplicate service"))
	s.refused("service add x %s --after missing", ocf("password of a service that the state machine refuses"))
	s.refused("service add x %s,unknown=1", ocf("password next to an unknown parameter"))
	s.refused("service add x %s,passwd=again", ocf("repeated service password"))
	s.refused("service edit app --set passwd=%s", s.plant("password without a resource"))
	s.refused("service edit app --unset talk:passwd=%s", s.plant("password in --unset"))
	s.refused("service edit app --secret-file missing:passwd=%s", s.file("password of a missing resource"))
	s.refused("service add x --script /bin/true --secret-file true:path=%s", s.file("parameter that cannot be secret"))
	s.accepted("service add share --no-start --no-probe --device //nas/share --fs /mnt/share --mount-options user=u,password=%s "+
		"--mariadb=report_password=%s", s.plant("password in mount options"), s.plant("database option"))
	s.accepted("service edit share --set mariadb:ssl_passphrase=%s", s.plant("database passphrase"))
	s.accepted("service add client --no-start --no-probe --ocf %s --set talk:license=PGPASSWORD=%s --set talk:dsn=-p%s", agent.name,
		s.plant("variable in a command line"), s.plant("option in a command line"))
}

func (s *leakSearch) plantImportedSecrets(agent talkativeAgent) {
	conf := func(name, attribute string) string {
		return writeTemp(s.t, fmt.Sprintf(`<cluster name=%q config_version="1">
<clusternodes><clusternode name="n1" nodeid="1"/><clusternode name="n2" nodeid="2"/></clusternodes>
<fencedevices><fencedevice name="old" agent="fence_ipmilan" ipaddr="192.0.2.1" passwd=%q/></fencedevices>
<rm><service name="imported"><ocf name="talk" type="ocf:%s" passwd=%q/><script name="s" file="/opt/s" %s/></service></rm></cluster>`,
			name, s.canaries["imported fence password"], agent.name, s.canaries["imported service password"], attribute))
	}
	s.plant("imported fence password")
	s.plant("imported service password")
	s.refused("config import %s -o json", conf("another", ""))
	s.refused("config import %s", conf("demo", "password="+s.plant("password in malformed XML")))
	file := conf("demo", fmt.Sprintf("password=%q", s.plant("ignored password in cluster.conf")))
	for _, command := range []string{"check", "import --dry-run -o yaml", "import"} {
		s.accepted("config %s %s --lenient", command, file)
	}
}

var wildcard = regexp.MustCompile(`\{\w+\}`)

// pathsOf returns the paths of a route. A wildcard gets the name of each planted object.
func (s *leakSearch) pathsOf(route api.Route) map[string]bool {
	if s.objects == nil {
		s.objects = []string{"n1", "n2", "data", "app", "client", "share", "imported", "fails-start", "web1", "team", "monitor",
			"printed", "alice", "bmc", "hook", "mail", "vault", "planted"}
		for _, target := range listItems(s.t, s.node, "target", "list") {
			s.objects = append(s.objects, fmt.Sprint(target["iqn"]))
		}
	}
	paths := map[string]bool{}
	for _, name := range s.objects {
		paths[wildcard.ReplaceAllLiteralString(route.Path, url.PathEscape(name))] = true
	}
	return paths
}

// searchRoutes calls every GET route on every node.
func (s *leakSearch) searchRoutes() {
	for _, route := range api.Routes {
		// searchStream covers PathWatch. PathWebSession responds only to a browser's session, so
		// the tests of package console search it. searchRecoveredSite covers PathSiteRecovery.
		if route.Method != http.MethodGet ||
			slices.Contains([]string{api.PathNodeSecret, api.PathWatch, api.PathWebSession, api.PathSiteRecovery}, route.Path) {
			continue
		}
		paths := s.pathsOf(route)
		answered := false
		query := map[string]string{api.PathEvents: "?follow=0", api.PathAudit: "?limit=1000"}[route.Path]
		for path := range paths {
			for _, n := range s.c.Nodes {
				status, _ := s.request(n, http.MethodGet, path+query, nil)
				answered = answered || status == http.StatusOK
				if status == http.StatusOK && route.Watchable() && n == s.node {
					s.searchStream(path)
				}
			}
		}
		if !answered && len(paths) == 1 && route.Path != api.PathForce { // it is refused while there is a quorum
			s.t.Errorf("no node has answered %s, so it was not searched", route.Pattern())
		}
	}
}

// searchStream reads the content of a topic from the stream of changes.
func (s *leakSearch) searchStream(topic string) {
	s.c.Wait("the stream sends "+topic, time.Minute, func() (sent bool, _ string) {
		ctx, cancel := context.WithTimeout(s.t.Context(), 20*time.Second)
		defer cancel()
		_, err := s.node.API().Watch(ctx, []string{topic}, "", func(e api.WatchEvent) error {
			s.check("the stream of "+topic, []byte(cluster.JSON(e)))
			if sent = sent || e.Type == api.WatchReload; sent {
				cancel()
			}
			return nil
		})
		return sent, fmt.Sprint(err)
	})
}

// searchCommands runs the commands that show the cluster in every format. It finds the verbs list
// and show through the shell completion, so it covers the nouns that are added later.
func (s *leakSearch) searchCommands() {
	commands := map[string]bool{"status": true, "config export": true, "service show app": true, "service show share": true,
		"service show fails-start": true, "service plan": true, "fence history": true, "quorum show": true,
		"fence device list": true, "fence method list": true, "audit": true}
	complete := func(words ...string) (out []string) {
		for line := range strings.Lines(string(admOn(s.t, s.node,
			slices.Concat([]string{"__complete"}, words, []string{""})...))) {
			out = append(out, strings.Fields(line)[0])
		}
		return out
	}
	local := []string{"pv", "vg", "lv", "fs", "sbd", "qdisk", "multipath", "compat", "demo", "help"} // they read this machine's disks
	for _, noun := range complete() {
		if noun[0] != ':' && !slices.Contains(local, noun) && slices.Contains(complete(noun), "list") {
			commands[noun+" list"] = true
		}
	}
	delete(commands, "backup list") // it needs a repository
	commands["backup list vault"], commands["backup repository list"], commands["backup job list"] = true, true, true
	if !commands["account list"] {
		s.t.Errorf("the completion has given only %v", commands)
	}
	for _, command := range slices.Sorted(maps.Keys(commands)) {
		for _, format := range []string{"table", "wide", "json", "yaml"} {
			s.accepted("%s -o %s", command, format)
		}
	}
	for _, command := range []string{"ccs_config_dump", "clustat -x", "cman_tool status", "tgt-admin --dump",
		"tgtadm --lld iscsi --op show --mode account", "tgtadm --lld iscsi --op show --mode target"} {
		s.accepted("compat %s", command)
	}
}

// searchRecoveredSite recovers the cluster from its repository on a new machine, and searches that one.
func (s *leakSearch) searchRecoveredSite(repository string) {
	s.accepted("schedule add backup nightly --when monthly --repository vault")
	s.accepted("schedule run nightly --wait")
	s.accepted("service stop app") // the agent of the new node would find it running on this machine
	c := cluster.New(s.t, 1)
	c.Start()
	c.Nodes[0].Init()
	site := &leakSearch{canaries: s.canaries, t: s.t, c: c, node: c.Nodes[0]}
	site.accepted("site recover %s --yes", repository)
	if status, answer := site.request(site.node, http.MethodGet, api.PathSiteRecovery, nil); !bytes.Contains(answer, []byte("alice")) {
		s.t.Errorf("the recovery does not list the CHAP account: %d %s", status, answer)
	}
	site.accepted("audit -o json")
	site.searchFiles()
}

// searchProcesses reads the arguments of all processes.
func (s *leakSearch) searchProcesses() {
	files, _ := filepath.Glob("/proc/[0-9]*/cmdline") // the pattern is valid
	for _, file := range files {
		arguments, _ := os.ReadFile(file) // the process may have exited
		s.check(file, arguments)
	}
}

// searchFiles reads the logs, the data directories, the run directories and the saved cluster.
// The Raft log, the node's identity and the expected files must be among them.
func (s *leakSearch) searchFiles(expected ...string) {
	dirs, searched := []string{s.c.Dir}, map[string]bool{}
	for _, n := range s.c.Nodes {
		dirs = append(dirs, n.Run)
	}
	for _, dir := range dirs {
		_ = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error { // the function returns no error
			if err == nil && entry.Type().IsRegular() && entry.Name() != "clusterd.toml" { // the test has written that file
				data, err := os.ReadFile(path) // a temporary file may be gone
				searched[entry.Name()] = err == nil
				s.check(path, data)
			}
			return nil
		})
	}
	for _, name := range append(expected, "raft.db", "node.json") {
		if !searched[name] {
			s.t.Errorf("%s was not searched", name)
		}
	}
}
