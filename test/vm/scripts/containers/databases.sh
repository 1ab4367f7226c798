# shellcheck shell=sh
# PostgreSQL in Debian's Docker, on volumes that have its data already. all.sh runs this.
# SHOAL_VM_POSTGRES: the directory of PostgreSQL's programs.
. "$SHOAL_ROOT/test/vm/scripts/containers/lib.sh"
. "$SHOAL_ROOT/test/vm/scripts/containers/engine.sh"

# The image takes its programs from the guest. Like the official one, it initializes an empty volume.
mkdir -p /run/postgres/etc /run/postgres/usr /run/postgres/db
mkdir -m 1777 /run/postgres/tmp
for name in bin lib lib64; do ln -s "usr/$name" "/run/postgres/$name"; done
cp /etc/passwd /etc/group /run/postgres/etc/
chown postgres:postgres /run/postgres/db
cat >/run/postgres/query <<END
set -e
export PATH=$SHOAL_VM_POSTGRES:/bin PGDATA=/db PGHOST=/tmp
[ -s /db/PG_VERSION ] || initdb --no-sync >&2
pg_ctl start --timeout 600 --options "-k /tmp -h ''" >&2
psql --no-align --tuples-only --quiet --command "\$1"
pg_ctl stop --timeout 600 >&2
END

# query VOLUME SQL
query() {
  docker run --rm --network none --user postgres --volume /usr:/usr:ro \
    --mount "source=$1,target=/db,volume-driver=shoal" postgres sh /query "$2"
}
count='select count(*) from orders'

start_engine p1
tar -C /run/postgres -c . | docker import - postgres

step "a clone of a volume that Docker has never used"
docker volume create -d shoal -o from=imported@night cloned
expect 1001 query cloned "insert into orders values (0); $count"

step "an imported volume, once it has been given to containers"
refused_with 'shoal volume label imported docker.name=imported' query imported "$count"
api p1 /v1/volumes/imported/labels '{"labels":{"docker.name":"imported"}}' >/dev/null
expect 1000 query imported "$count"

step "a volume that was restored under its own name"
expect 1000 query restored "$count"

step "the clone has kept its new row"
expect 1001 query cloned "$count"
for volume in restored imported cloned; do expect_released $volume; done
no_io_errors
