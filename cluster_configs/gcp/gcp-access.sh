# Written by coe from plan bf4c1f801baa (digits): network and permissions for the cluster's nodes
set -eu
project=$1 from=$2
run() { gcloud --quiet --project="$project" "$@"; }
is_there() { run "$@" > /dev/null 2>&1; }
is_there compute networks describe digits || run compute networks create digits --subnet-mode=custom
is_there compute networks subnets describe digits --region=us-central1 ||
  run compute networks subnets create digits --network=digits --region=us-central1 --range=10.0.0.0/20
is_there compute firewall-rules describe digits-inside || run compute firewall-rules create digits-inside --network=digits --allow=all --source-ranges=10.0.0.0/20
if is_there compute firewall-rules describe digits-ssh; then run compute firewall-rules update digits-ssh --source-ranges="$from"
else run compute firewall-rules create digits-ssh --network=digits --allow=tcp:22 --source-ranges="$from" --target-tags=digits-head; fi
is_there iam service-accounts describe "digits-head@$project.iam.gserviceaccount.com" || run iam service-accounts create "digits-head"
run projects add-iam-policy-binding "$project" --member=serviceAccount:digits-head@$project.iam.gserviceaccount.com --role=roles/compute.instanceAdmin.v1 --condition=None > /dev/null
sed -i.before -e "s/project_id: null/project_id: $project/" -e "s/@PROJECT[.]/@$project./" gcp.yaml && rm gcp.yaml.before
