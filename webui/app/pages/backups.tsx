// The backup repositories, their backups, and the jobs that write and read them.

import * as act from "../actions";
import type { Backup, BackupJob, BackupState, List, Repository } from "../api.gen";
import { ActionButton } from "../components/action";
import { Card, Empty, Page } from "../components/layout";
import { NextStep } from "../components/result";
import { Badge, None, Time, type Tone } from "../components/status";
import type { Column } from "../components/table";
import { useGet } from "../data/hooks";
import { anyOf, type Result, withQuery } from "../data/topic";
import { bytes, isSet, sentence } from "../format";
import * as apiPath from "../paths.gen";
import { href } from "../router";
import { Detail, LinkTo, menuColumn, Progress, ResultTable, taskTones } from "./parts";
import { ScheduleCard } from "./schedules";
import { SiteRecoveryCard } from "./site-recovery";

const tones: Record<BackupState, Tone> = { complete: "ok", incomplete: "warn", damaged: "bad" };

const jobNames: Record<string, string | undefined> = {
  backup: "Back up",
  "backup-verify": "Verify a backup of",
  "backup-restore": "Restore into",
  "backup-remove": "Delete backups of",
};

const jobName = (j: BackupJob) => `${jobNames[j.kind] ?? j.kind} ${j.volume ?? "an unknown volume"}`;

const jobColumns: Column<BackupJob>[] = [
  {
    header: "Job",
    cell(j) {
      const text = j.why || j.result;
      return (
        <Detail
          note={
            text && (
              <>
                {sentence(text)}
                <NextStep text={j.next} />
              </>
            )
          }
        >
          {jobName(j)}
        </Detail>
      );
    },
  },
  { header: "State", sort: "state", cell: (j) => <Badge state={j.state} tone={taskTones[j.state]} /> },
  { header: "Progress", cell: (j) => (isSet(j.ended) ? <None text="–" /> : <Progress label={jobName(j)} of={j} />) },
  { header: "Repository", optional: true, cell: (j) => <LinkTo page="backups" name={j.repository} /> },
  { header: "Began", sort: "began", optional: true, cell: (j) => <Time value={j.began} /> },
  {
    header: "Actions",
    kind: "actions",
    cell: (j) => !isSet(j.ended) && <ActionButton small action={act.stopBackupJob(j)} />,
  },
];

function useJobs(repository?: string) {
  return useGet<List<BackupJob>>(
    withQuery(apiPath.backupJobs, { q: repository && anyOf("repository", [repository]) }),
    2,
  );
}

function Jobs({ result }: { result: Result<List<BackupJob>> }) {
  return (
    <Card flush title="Jobs">
      <ResultTable
        label="Jobs"
        result={result}
        columns={jobColumns}
        rowKey={(j) => j.id}
        sort="-began"
        pageSize={10}
        empty={<Empty title="No backup or restore has run recently" />}
      />
    </Card>
  );
}

const backupColumns: Column<Backup>[] = [
  {
    header: "Backup",
    sort: "id",
    cell: (b) => <Detail note={b.volume && (b.parent ? "incremental" : "full")}>{b.id}</Detail>,
  },
  { header: "Volume", sort: "volume", cell: (b) => b.volume ?? <None text="–" /> },
  {
    header: "State",
    sort: "state",
    cell: (b) => (
      <Detail note={b.why && sentence(b.why)}>
        <Badge state={b.state} tone={tones[b.state]} />
      </Detail>
    ),
  },
  { header: "Taken", sort: "time", optional: true, cell: (b) => <Time value={b.time} /> },
  {
    header: "Stored",
    sort: "stored",
    kind: "numeric",
    optional: true,
    cell: (b) => (b.volume ? bytes(b.stored) : <None text="–" />),
  },
  menuColumn(
    (b) => `backup ${b.id}`,
    (b) => [
      b.state !== "incomplete" && act.restoreBackup(b),
      b.state !== "incomplete" && act.verifyBackup(b),
      b.state !== "incomplete" && act.restoreBackupInPlace(b),
      act.removeBackup(b),
    ],
  ),
];

function RepositoryPage({ name }: { name: string }) {
  const jobs = useJobs(name);
  // Reading a repository can be slow and cost money, so it is not polled. It changes when a job ends.
  const ended = jobs.data?.items.flatMap((j) => (isSet(j.ended) ? j.id : [])).join();
  const path = jobs.data || jobs.error ? href("v1", "backup-repositories", name, "backups") : undefined;
  const backups = useGet<List<Backup>>(path, 0, ended);
  return (
    <Page
      title={name}
      parent={{ href: "/backups", label: "Backups" }}
      actions={<ActionButton primary icon="plus" action={act.createBackup({ repository: name })} />}
    >
      <Card flush title="Backups">
        <ResultTable
          label="Backups"
          result={backups}
          columns={backupColumns}
          rowKey={(b) => b.id}
          selection={{ name: (b) => `backup ${b.id}`, action: act.removeBackups }}
          sort="-id"
          pageSize={25}
          searchText={(b) => [b.id, b.volume, b.state, b.schedule].join(" ")}
          empty={<Empty icon="backup" title="The repository has no backups yet" />}
        />
      </Card>
      <Jobs result={jobs} />
    </Page>
  );
}

const repositoryColumns: Column<Repository>[] = [
  {
    header: "Repository",
    sort: "name",
    cell: (r) => (
      <Detail note={r.location}>
        <LinkTo page="backups" name={r.name} />
      </Detail>
    ),
  },
  { header: "Encrypted", cell: (r) => (r.encrypted ? "yes" : "no") },
  { header: "Nodes", optional: true, cell: (r) => r.nodes?.join(", ") ?? "all storage nodes" },
  menuColumn(
    (r) => `repository ${r.name}`,
    (r) => [act.createBackup({ repository: r.name }), act.editRepository(r), act.removeRepository(r)],
  ),
];

function Repositories() {
  const result = useGet<List<Repository>>(apiPath.backupRepositories, 10);
  const actions = (
    <>
      <ActionButton
        action={act.scheduleBackups()}
        disabled={result.data?.items.length === 0 && "Add a repository first."}
      />
      <ActionButton primary icon="plus" action={act.addRepository()} />
    </>
  );
  return (
    <Page
      title="Backups"
      description="Copies of volumes outside the cluster. Open a repository to restore one."
      actions={actions}
    >
      <SiteRecoveryCard />
      <Card flush title="Repositories">
        <ResultTable
          label="Repositories"
          result={result}
          columns={repositoryColumns}
          rowKey={(r) => r.name}
          empty={
            <Empty icon="backup" title="There are no repositories yet">
              A repository is a directory or an S3 bucket. Its backups survive the loss of the whole cluster.
            </Empty>
          }
        />
      </Card>
      <ScheduleCard jobs={["backup", "save"]} empty="No schedule writes backups" />
      <Jobs result={useJobs()} />
    </Page>
  );
}

/** BackupsPage lists the repositories, or the backups of the repository that the path names. */
export function BackupsPage({ path: [name] }: { path: string[] }) {
  return name ? <RepositoryPage name={name} /> : <Repositories />;
}
