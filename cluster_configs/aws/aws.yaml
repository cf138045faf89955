# Written by coe from plan a3bf3282b1d6 (digits): Ray cluster launcher config for ray up
# Rents 1 x g4dn.xlarge, 1 x g6.xlarge: $1.331 per hour, excluding disks and network traffic.
# Prices: AWS us-east-1 on-demand list (github.com/aws/karpenter-provider-aws@1d92708, zz_generated.pricing_aws.go) (2026-07-20)
# Run these commands in this folder, which is copied to every node:
#   aws cloudformation deploy --region us-east-1 --stack-name digits --template-file aws-access.yaml \
#     --capabilities CAPABILITY_IAM --parameter-overrides From=ADDRESS/32    # once: network and permissions; only ADDRESS can use SSH
#   ray up aws.yaml
#   ray exec aws.yaml 'serve deploy /home/ray/deploy/serve.yaml'
#   ray exec aws.yaml 'serve status'
#   ray attach aws.yaml -p 8000    # while attached, the service is at 127.0.0.1:8000
#   ray exec aws.yaml 'coe report /home/ray/deploy'
# To update the service, write this folder again. Without --no-restart, ray up would stop it:
#   ray up aws.yaml --no-restart
#   ray exec aws.yaml 'serve deploy /home/ray/deploy/serve.yaml'
# To shut down, first copy the ledger here, because ray down deletes the nodes' disks:
#   ray exec aws.yaml 'serve shutdown --yes && coe report --all /home/ray/deploy'
#   ray rsync-down aws.yaml /home/ray/deploy/.coe/ .coe/
#   ray down aws.yaml
#   coe report --all
cluster_name: digits
max_workers: 1
provider:
  type: aws
  region: us-east-1
  cache_stopped_nodes: false
auth:
  ssh_user: ubuntu
docker:
  image: rayproject/ray:2.61.0-py314
  head_image: rayproject/ray:2.61.0-py314
  container_name: coe
  pull_before_run: true
  run_options:
  - --ulimit nofile=65536:65536
  - --env RAY_AUTH_MODE=token
  - --env NVIDIA_VISIBLE_DEVICES=all
  - --env NVIDIA_DRIVER_CAPABILITIES=compute,utility
available_node_types:
  g4dn-xlarge:
    resources:
      CPU: 4
      GPU: 1
      accelerator_type:T4: 1
      memory: 13454278656
    labels:
      coe.dev/node-type: g4dn.xlarge
      ray.io/accelerator-type: T4
      coe.dev/memory: declared
    min_workers: 0
    max_workers: 0
    docker:
      worker_image: rayproject/ray:2.61.0-py314
    node_config:
      LaunchTemplate:
        LaunchTemplateName: digits-head
      InstanceType: g4dn.xlarge
      BlockDeviceMappings:
      - DeviceName: /dev/sda1
        Ebs:
          VolumeSize: 150
          VolumeType: gp3
      TagSpecifications:
      - ResourceType: instance
        Tags:
        - Key: coe_project
          Value: digits
      - ResourceType: volume
        Tags:
        - Key: coe_project
          Value: digits
      - ResourceType: network-interface
        Tags:
        - Key: coe_project
          Value: digits
  g6-xlarge:
    resources:
      CPU: 4
      GPU: 1
      accelerator_type:L4: 1
      memory: 14849933312
    labels:
      coe.dev/node-type: g6.xlarge
      ray.io/accelerator-type: L4
    min_workers: 1
    max_workers: 1
    docker:
      worker_image: rayproject/ray:2.61.0-py314
    initialization_commands:
    - command -v docker || timeout --foreground 900 bash -c 'until sudo apt-get update && sudo DEBIAN_FRONTEND=noninteractive apt-get install -y docker.io; do sleep 10; done' < /dev/null
    - id -nG | grep -qw docker || (sudo usermod -aG docker "$(id -un)" && sleep 12)
    - sudo docker info -f '{{.Runtimes}}' | grep -q nvidia-container-runtime || (sudo nvidia-ctk runtime configure --runtime=docker && sudo systemctl restart docker)
    node_config:
      LaunchTemplate:
        LaunchTemplateName: digits-worker
      InstanceType: g6.xlarge
      BlockDeviceMappings:
      - DeviceName: /dev/sda1
        Ebs:
          VolumeSize: 150
          VolumeType: gp3
      TagSpecifications:
      - ResourceType: instance
        Tags:
        - Key: coe_project
          Value: digits
      - ResourceType: volume
        Tags:
        - Key: coe_project
          Value: digits
      - ResourceType: network-interface
        Tags:
        - Key: coe_project
          Value: digits
head_node_type: g4dn-xlarge
file_mounts:
  /home/ray/deploy: .
rsync_exclude:
- .git
- .venv
- .coe
- __pycache__
initialization_commands:
- command -v docker || timeout --foreground 900 bash -c 'until sudo apt-get update && sudo DEBIAN_FRONTEND=noninteractive apt-get install -y docker.io; do sleep 10; done' < /dev/null
- id -nG | grep -qw docker || (sudo usermod -aG docker "$(id -un)" && sleep 12)
- sudo docker info -f '{{.Runtimes}}' | grep -q nvidia-container-runtime || (sudo nvidia-ctk runtime configure --runtime=docker && sudo systemctl restart docker)
setup_commands:
- command -v g++ || (sudo apt-get update && sudo apt-get install -y --no-install-recommends g++)
- pip install --no-cache-dir -r /home/ray/deploy/requirements.txt
- pip install --no-index --no-deps /home/ray/deploy/wheels/coe-0.12.0-py3-none-any.whl
head_setup_commands:
- pip install 'boto3>=1.4.8'
worker_setup_commands: []
head_start_ray_commands:
- ray stop
- ulimit -n 65536; export RAY_SERVE_THROUGHPUT_OPTIMIZED=1 RAY_SERVE_ENABLE_HA_PROXY=1 RAY_SERVE_REPLICA_GRPC_MAX_MESSAGE_LENGTH=536870912 RAY_SERVE_USE_PACK_SCHEDULING_STRATEGY=1 RAY_SERVE_HAPROXY_RETRY_ON='conn-failure empty-response' RAY_SERVE_HAPROXY_TIMEOUT_CLIENT_S=30 RAY_SERVE_HAPROXY_MAXCONN=6000 PYTHONPATH=/home/ray/deploy; ray start --head --port=6379 --autoscaling-config=~/ray_bootstrap_config.yaml --object-manager-port=8076
worker_start_ray_commands:
- ray stop
- ulimit -n 65536; export RAY_SERVE_THROUGHPUT_OPTIMIZED=1 RAY_SERVE_ENABLE_HA_PROXY=1 RAY_SERVE_REPLICA_GRPC_MAX_MESSAGE_LENGTH=536870912 RAY_SERVE_USE_PACK_SCHEDULING_STRATEGY=1 RAY_SERVE_HAPROXY_RETRY_ON='conn-failure empty-response' RAY_SERVE_HAPROXY_TIMEOUT_CLIENT_S=30 RAY_SERVE_HAPROXY_MAXCONN=6000 RAY_gcs_rpc_server_reconnect_timeout_s=3600 PYTHONPATH=/home/ray/deploy; ray start --address=$RAY_HEAD_IP:6379 --object-manager-port=8076
