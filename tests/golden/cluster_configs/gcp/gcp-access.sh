# Written by coe from plan 95f0cc8869ea (example): network and permissions for the cluster's nodes
set -eu
project=$1 from=$2
run() { gcloud --quiet --project="$project" "$@"; }
is_there() { run "$@" > /dev/null 2>&1; }
is_there compute networks describe example || run compute networks create example --subnet-mode=custom
is_there compute networks subnets describe example --region=us-central1 ||
  run compute networks subnets create example --network=example --region=us-central1 --range=10.0.0.0/20
is_there compute firewall-rules describe example-inside || run compute firewall-rules create example-inside --network=example --allow=all --source-ranges=10.0.0.0/20
if is_there compute firewall-rules describe example-ssh; then run compute firewall-rules update example-ssh --source-ranges="$from"
else run compute firewall-rules create example-ssh --network=example --allow=tcp:22 --source-ranges="$from" --target-tags=example-head; fi
is_there iam service-accounts describe "example-head@$project.iam.gserviceaccount.com" || run iam service-accounts create "example-head"
run projects add-iam-policy-binding "$project" --member=serviceAccount:example-head@$project.iam.gserviceaccount.com --role=roles/compute.instanceAdmin.v1 --condition=None > /dev/null
sed -i.before -e "s/project_id: null/project_id: $project/" -e "s/@PROJECT[.]/@$project./" gcp.yaml && rm gcp.yaml.before
