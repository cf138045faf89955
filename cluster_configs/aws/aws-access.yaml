# Written by coe from plan a3bf3282b1d6 (digits): network and permissions for the cluster's nodes
Parameters:
  From:
    Type: String
    AllowedPattern: '[0-9.]+/[0-9]+'
    Description: CIDR allowed to use SSH, such as 203.0.113.7/32
  Image:
    Type: AWS::SSM::Parameter::Value<AWS::EC2::Image::Id>
    Default: /aws/service/deeplearning/ami/x86_64/base-oss-nvidia-driver-gpu-ubuntu-22.04/latest/ami-id
Resources:
  Inside:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: 'digits: its machines reach each other'
  InsideRule:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      GroupId:
        Fn::GetAtt:
        - Inside
        - GroupId
      IpProtocol: '-1'
      SourceSecurityGroupId:
        Fn::GetAtt:
        - Inside
        - GroupId
  Ssh:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: 'digits: SSH to the head'
      SecurityGroupIngress:
      - IpProtocol: tcp
        FromPort: 22
        ToPort: 22
        CidrIp:
          Ref: From
  Role:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: '2012-10-17'
        Statement:
        - Effect: Allow
          Principal:
            Service: ec2.amazonaws.com
          Action: sts:AssumeRole
      Policies:
      - PolicyName: workers
        PolicyDocument:
          Version: '2012-10-17'
          Statement:
          - Effect: Allow
            Action: ec2:DescribeInstances
            Resource: '*'
          - Effect: Allow
            Action: ec2:RunInstances
            Resource:
              Fn::Sub: arn:${AWS::Partition}:ec2:${AWS::Region}:*:*
          - Effect: Allow
            Action: ec2:CreateTags
            Resource:
              Fn::Sub: arn:${AWS::Partition}:ec2:${AWS::Region}:*:*
            Condition:
              StringEquals:
                ec2:CreateAction: RunInstances
          - Effect: Allow
            Action:
            - ec2:CreateTags
            - ec2:TerminateInstances
            Resource:
              Fn::Sub: arn:${AWS::Partition}:ec2:${AWS::Region}:*:*
            Condition:
              StringEquals:
                aws:ResourceTag/ray-cluster-name: digits
  Profile:
    Type: AWS::IAM::InstanceProfile
    Properties:
      Roles:
      - Ref: Role
  Head:
    Type: AWS::EC2::LaunchTemplate
    Properties:
      LaunchTemplateName: digits-head
      LaunchTemplateData:
        ImageId:
          Ref: Image
        SecurityGroupIds:
        - Fn::GetAtt:
          - Inside
          - GroupId
        - Fn::GetAtt:
          - Ssh
          - GroupId
        IamInstanceProfile:
          Arn:
            Fn::GetAtt:
            - Profile
            - Arn
  Worker:
    Type: AWS::EC2::LaunchTemplate
    Properties:
      LaunchTemplateName: digits-worker
      LaunchTemplateData:
        ImageId:
          Ref: Image
        SecurityGroupIds:
        - Fn::GetAtt:
          - Inside
          - GroupId
