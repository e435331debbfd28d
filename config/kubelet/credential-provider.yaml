# For the kubelet's --image-credential-provider-config. See docs/using/kubernetes.md.
apiVersion: kubelet.config.k8s.io/v1
kind: CredentialProviderConfig
providers:
  - name: docker-credential-longshore
    apiVersion: credentialprovider.kubelet.k8s.io/v1
    args: [kubelet]
    # Every host that matches receives the pods' tokens. Add the port if your image names have one.
    matchImages: ["registry.example.com", "*.registry.example.com"]
    defaultCacheDuration: 0s
    tokenAttributes:
      serviceAccountTokenAudience: registry.example.com
      # With another type, the kubelet refuses to use the token as a password.
      cacheType: Token
      requireServiceAccount: true
      requiredServiceAccountAnnotationKeys: [longshore/robot]
