package iscsiadm

import (
	"strings"
	"testing"
)

// The command lines of programs that drive iscsiadm run unchanged, in the order of each program.
func TestCommandLinesOfPrograms(t *testing.T) {
	t.Parallel()
	type step struct {
		line string
		code int
		text string
	}
	const auth = "node.session.auth."
	for name, steps := range map[string][]step{
		"os-brick": {
			{"-m iface -I default", 0, "iface.transport_name = tcp\n"},
			{"-m discoverydb -t sendtargets -p PORTAL --op update -n discovery.sendtargets.auth.authmethod -v CHAP",
				errRecords, ""},
			{"-m discoverydb -t sendtargets -p PORTAL -I default --op new", 0, ""},
			{"-m discoverydb -t sendtargets -I default -p PORTAL --discover", 0, "PORTAL,3 IQN\n"},
			{"-m node --op show -p PORTAL", 0, "node.startup = manual\n"},
			{"-m discovery -t sendtargets -I default -p PORTAL", 0, "PORTAL,3 IQN\n"},
			{"-m node -T IQN -p PORTAL --interface default --op new", 0, ""},
			{"-m discoverydb -o show -P 1", 0,
				"SENDTARGETS:\nDiscoveryAddress: COMMA\nTarget: IQN\n\tPortal: PORTAL,3\n\t\tIface Name: default\niSNS:\n"},
			{"-m node -T IQN -p PORTAL --op update -n node.session.scan -v manual", 0, ""},
			{"-m node -T IQN -p PORTAL --op update -n " + auth + "authmethod -v CHAP", 0, ""},
			{"-m node -T IQN -p PORTAL --op update -n " + auth + "username -v u", 0, ""},
			{"-m node -T IQN -p PORTAL --op update -n " + auth + "password -v secretsecret12", 0, ""},
			{"-m node -T IQN -p PORTAL --login", 0, "successful"},
			{"-m node -T IQN -p PORTAL --op update -n node.startup -v automatic", 0, ""},
			{"-m session", 0, "tcp: [1] PORTAL,3 IQN"},
			{"-m node -T IQN -p PORTAL --logout", 0, "successful"},
			{"-m node -T IQN -p PORTAL --op delete", 0, ""},
		},
		"csi-lib-iscsi": {
			{"-m iface -o show -I default", 0, "iface.transport_name = tcp\n"},
			{"-m discoverydb -t sendtargets -p PORTAL -I default -o new", 0, ""},
			{"-m discoverydb -t sendtargets -p PORTAL -I default -o update -n discovery.sendtargets.auth.authmethod -v CHAP " +
				"-n discovery.sendtargets.auth.username -v u -n discovery.sendtargets.auth.password -v secretsecret12", 0, ""},
			{"-m discoverydb -t sendtargets -p PORTAL -I default --discover", 0, "IQN"},
			{"-m node -T IQN -p PORTAL -I default -o new", 0, ""},
			{"-m node -T IQN -p PORTAL -o update -n " + auth + "authmethod -v CHAP -n " + auth + "username -v u -n " +
				auth + "password -v secretsecret12", 0, ""},
			{"-m node -T IQN -p PORTAL -l", 0, "successful"},
			{"-m node -T IQN -p PORTAL -u", 0, "successful"},
			{"-m node -T IQN -o delete", 0, ""},
			{"-m discoverydb -t sendtargets -p PORTAL -I default -o delete", 0, ""},
		},
		"Longhorn": {
			{"--version", 0, version},
			{"-m discovery -t sendtargets -p PORTAL", 0, "IQN"},
			{"-m node -T IQN -o update -n node.session.err_timeo.abort_timeout -v 15", 0, ""},
			{"-m node -T IQN -p PORTAL --login", 0, "successful"},
			{"-m session -P 3", 0, "Target: IQN"},
			{"-m node -T IQN -p PORTAL --rescan", 0, ""},
			{"-m node -T IQN --logout", 0, "successful"},
			{"-m node -o delete -p '' -T IQN", 0, ""},
			{"-m node -T IQN -p PORTAL", errNone, ""},
		},
		"Ansible": {
			{"--mode node", errNone, ""},
			{"--mode discovery --type sendtargets --portal PORTAL", 0, "IQN"},
			{"--mode node --targetname IQN --op=update --name node.conn[0].startup --value automatic --portal PORTAL", 0, ""},
			{"--mode node --targetname IQN --login --portal PORTAL", 0, "successful"},
			{"--mode node --rescan -T IQN", 0, ""},
			{"--mode session --rescan", 0, ""},
			{"--mode node --targetname IQN --logout", 0, "successful"},
		},
		"Proxmox": {
			{"--mode session", errNone, "No active sessions."},
			{"--mode discovery --type sendtargets --portal PORTAL", 0, "PORTAL,3 IQN\n"},
			{"--mode node --targetname IQN --op update --name node.session.initial_login_retry_max --value 0", 0, ""},
			{"--mode node --targetname IQN --login", 0, "successful"},
			{"--mode session --sid 1 --rescan", 0, ""},
			{"--mode node --targetname IQN --logout", 0, "successful"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			portal, _ := serveDisk(t, map[string]string{"os-brick": "secretsecret12", "csi-lib-iscsi": "secretsecret12"}[name])
			h := newHost(t)
			h.write("iscsid.conf", patientConfig)
			fill := strings.NewReplacer("PORTAL", portal, "COMMA", strings.Replace(portal, ":", ",", 1), "IQN", iqn)
			for _, s := range steps {
				// os-brick takes any message from a successful command for a failure.
				if out := h.expect(fill.Replace(s.line), s.code, fill.Replace(s.text)); strings.Contains(out, "warning") {
					t.Errorf("iscsiadm %s: %s", s.line, out)
				}
			}
		})
	}
}
