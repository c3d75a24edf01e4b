package advice

import (
	"regexp"
	"slices"
	"strings"
)

// The facts about clusteradm that this package needs. A node cannot import the command tree, so
// TestAdviceSurvivesTheShell in cli/verbs compares them with it.
var (
	// groups has the commands that have subcommands.
	groups = strings.Split("account,acl,backup,backup job,backup repository,cluster,compat,config,credential,demo,"+
		"disk,docs,erasure,fence,fence device,fence method,fs,fs host,host,host token,isns,isns control,isns domain,lock,"+
		"lun,lv,lvm,multipath,node,node chap,notify,notify add,portal,problem,pv,qdisk,quorum,reservation,sbd,"+
		"schedule,schedule add,service,session,share,share group,share user,site,snapshot,target,task,tenant,"+
		"tenant token,token,upgrade,user,vg,volume,volume key,volume replica,web,web cert,web name,web user", ",")

	// switches has the flags without a value that advice puts in front of an operand.
	switches = []string{"--now", "--off"}

	// placeholder matches the words that advice uses for a value that the user must choose. It does not
	// match a part of a name, such as prod-NODE-1.
	placeholder = regexp.MustCompile(`(^|[^\w.-])(ADDRESS|AGENT|DIR|DIRECTORY|FILE|HOST|INITIATOR|IQN|KEY|LOCATION|LUN|NAME|NEW|` +
		`NODE|OTHER|PORT|PREFIX|ROLES|SERIAL|SERIES|SERVER|SIZE|SNAPSHOT|SOCKET|SOURCE|TARGET|TENANT|USER|VALUE|VOLUME|WWID)($|[^\w.-])`)

	// prose has the words with which a sentence continues directly after a command.
	prose = strings.Fields("after again and as at before first for from here if in instead on once or shows then there to " +
		"until when which while with")
)

// continuesName reports whether word is the next part of a command's name, which is name so far.
func continuesName(name, word string) bool {
	return !isFlag(word) && (name == "" || slices.Contains(groups, name))
}

// takesValue reports whether an operand after the flag is the flag's value.
func takesValue(flag string) bool {
	return !strings.Contains(flag, "=") && !slices.Contains(switches, flag)
}
